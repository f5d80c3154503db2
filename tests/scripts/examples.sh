#!/usr/bin/env bash
# Builds the programs in examples/, runs each against a new demo cluster, and checks its output.
#
# BIN is the directory of kvctl and kvserver [default: target/debug], BASE_PORT the first port of the nodes
# [default: any free ports].
set -euo pipefail
cd "$(dirname "$0")/../.."

cargo build --quiet --workspace --exclude wire-codegen --examples
examples=${CARGO_TARGET_DIR:-target}/debug/examples

source tests/scripts/demo-cluster.sh target/debug
address=$(python3 -c 'import json, sys; print(json.load(sys.stdin)["endpoints"][0])' <"$work/demo/demo.json")

checked=" "
# check NAME PATTERN: runs an example. Its whole output must match the extended regular expression.
check() {
  local output pattern="^$2\$"
  output=$("$examples/$1" "$address")
  if ! [[ $output =~ $pattern ]]; then
    printf 'examples: FAILED: %s printed\n%s\ninstead of\n%s\n' "$1" "$output" "$2"
    exit 1
  fi
  checked+="$1 "
}

check shop "4 left"

# The tutorial shows this output.
check client "$(awk '/^```/ { shown = 0 } shown; /^\$ cargo run .* client$/ { shown = 1 }' docs/tutorials/first-client.md)"

check transactions "ann paid 70
ann can't pay 40
ann has 30
max has 120"

check run "doctors on call: 1
seats taken: 2"

check watch "online/ann = laptop
online/ann was deleted
online/ann = phone
online/ann has expired"

turn() { printf '%s has the lock, with token [0-9]+\n%s wrote the report' "$1" "$1"; }
check lock "($(turn ann)
$(turn max)|$(turn max)
$(turn ann))"

check cluster_test "seed 42; .*
written before and after the crash
the history of 3 operations is linearizable
all checks passed"

check queue 'seed [0-9]+; .*
node [1-3] crashed; before and after it: Some\("wash"\), Some\("wash"\)
all three replicas hold the same'

for file in examples/*.rs; do
  [[ $checked == *" $(basename "$file" .rs) "* ]] || { echo "examples: FAILED: $file isn't checked"; exit 1; }
done
echo "examples:${checked}print what they should"
