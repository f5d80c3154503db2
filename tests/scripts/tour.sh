#!/usr/bin/env bash
# Types the commands of docs/tutorials/tour.md into the shell of a new demo, on a terminal, and compares their output
# with the page.
#
# BIN is the directory of kvctl and kvserver [default: target/debug], BASE_PORT the first port of the nodes
# [default: any free ports].
set -euo pipefail
cd "$(dirname "$0")/../.."

bin=$(cd "${BIN:-target/debug}" && pwd)
exec python3 tests/scripts/python/tour.py docs/tutorials/tour.md "$bin/kvctl" "${BASE_PORT:-0}"
