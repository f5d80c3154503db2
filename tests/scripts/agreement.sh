#!/usr/bin/env bash
# Installs the solver, and runs the proof of agreement in model/proof with these arguments. Needs Python 3.10 with venv.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/scripts/tools.sh

ensure_venv "$PWD/target/solver" "$(cat model/proof/requirements.txt)"
exec target/solver/bin/python -B model/proof/check.py "$@"
