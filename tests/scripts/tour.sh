#!/usr/bin/env bash
# Runs every command in docs/tutorials/tour.md in order against a new demo cluster, and prints the output. Each command
# must succeed, or fail if the page shows an error. This keeps the tour correct, and its output can be copied
# to the page.
#
# BIN is the directory of kvctl and kvserver [default: target/debug], BASE_PORT the first port of the nodes
# [default: any free ports].
set -euo pipefail
cd "$(dirname "$0")/../.."

root=$PWD
source tests/scripts/demo-cluster.sh target/debug

# Prints the commands of the tour, one per line: the expected result (ok or error), a tab, and the command.
commands() {
  awk '
    function flush() { if (command != "") print (fails ? "error" : "ok") "\t" command; command = ""; fails = 0 }
    /^```/ { flush(); fenced = !fenced }
    fenced && /^\$ / { flush(); command = substr($0, 3) }
    fenced && /^error\[/ { fails = 1 }
    END { flush() }' "$root/docs/tour.md"
}

cat "$work/demo.log"

cd "$work"
ran=0
while IFS=$'\t' read -r expected command; do
  # A trace runs until it is interrupted. The models are skipped, because they are a separate CI step.
  case $command in
    "kvctl trace"*) run="(sleep 0.3; kvctl put greeting again >put.txt) & timeout --foreground --signal INT 1 $command >trace.txt || [ \$? = 124 ]; head -n 15 trace.txt" ;;
    cargo* | pip* | python* | */model*) continue ;;
    *) run=$command ;;
  esac
  printf '\n$ %s\n' "$command"
  outcome=ok
  eval "$run" </dev/null || outcome=error
  if [ "$outcome" != "$expected" ]; then
    echo "tour: FAILED: $command: $outcome, the page shows $expected"
    exit 1
  fi
  ran=$((ran + 1))
done < <(commands)
[ "$ran" -gt 10 ] || { echo "tour: FAILED: only $ran commands found in the page"; exit 1; }
echo "tour: $ran commands do what the page shows"
