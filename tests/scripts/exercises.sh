#!/usr/bin/env bash
# Follows the guide's first steps with the Rust starter.
set -euo pipefail
cd "$(dirname "$0")/../.."

# The folder is inside the clone, as a learner's is.
work=$(mktemp -d target/exercise.XXXXXX)
trap 'rm -rf "$work"' EXIT
cargo exercise new paxos --language rust "$work"
code=0
cargo exercise paxos --timeout 5m --save "$work" -- cargo run --manifest-path "$work/Cargo.toml" >"$work/report" || code=$?
cat "$work/report"
[ "$code" = 9 ]
grep -A 2 '^FAILED' docs/guide/exercises/README.md | diff - <(grep -A 2 '^FAILED' "$work/report")
