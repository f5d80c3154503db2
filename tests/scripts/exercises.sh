#!/usr/bin/env bash
# Lints the starters and solutions in exercises/, and follows the guide's first steps with the Rust starter.
set -euo pipefail
cd "$(dirname "$0")/../.."

venv=$PWD/target/lab/venv
[ -x "$venv/bin/pip" ] || python3 -m venv "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check ruff==0.14.0 mypy==1.18.2
"$venv/bin/ruff" check --no-cache --line-length 120 --target-version py39 exercises/python
"$venv/bin/ruff" format --check --no-cache --line-length 120 exercises/python
"$venv/bin/mypy" --strict --python-version 3.9 --cache-dir "$venv/cache" exercises/python
(cd tests/console && npx --no -- biome check ../../exercises && npx --no -- tsc -p ../../exercises/javascript)

# The folder is inside the clone, as a learner's is.
work=$(mktemp -d target/exercise.XXXXXX)
trap 'rm -rf "$work"' EXIT
cargo exercise new paxos --language rust "$work"
code=0
cargo exercise paxos --timeout 5m --save "$work" -- cargo run --manifest-path "$work/Cargo.toml" >"$work/report" || code=$?
cat "$work/report"
[ "$code" = 9 ]
grep -A 2 '^FAILED' docs/guide/exercises/README.md | diff - <(grep -A 2 '^FAILED' "$work/report")
