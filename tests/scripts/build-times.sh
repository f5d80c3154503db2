#!/usr/bin/env bash
# Compares the build times of the last commit with those of another one, in turn, each time in a fresh clone with an
# empty target directory. Prints one line per measurement: round, commit, subject, seconds and exit code.
#
#   tests/scripts/build-times.sh demo     `cargo demo` until the cluster is ready, and again after a change in the server
#   tests/scripts/build-times.sh tests    the README's `cargo test`, with `--workspace` where the README has it
#
# BASELINE is the other commit [default: that of release 0.1.0], and ROUNDS the number of rounds [default: 3].
set -euo pipefail
cd "$(dirname "$0")/../.."

subject=${1:-}
if [[ $subject != demo && $subject != tests ]]; then
  echo "usage: tests/scripts/build-times.sh demo|tests" >&2
  exit 2
fi
commits=("$(git rev-parse --short "${BASELINE:-2e1952b}")" "$(git rev-parse --short HEAD)")
dir=$(mktemp -d "${TMPDIR:-/tmp}/synod-build-times.XXXXXX")
trap 'rm -rf "$dir"' EXIT
unset CARGO_TARGET_DIR

# Runs a command, and prints how long it took. Keeps its output if it fails.
timed() {
  local name=$1 began=$SECONDS code=0
  shift
  "$@" >"$dir/log" 2>&1 || code=$?
  printf '%s\t%s\t%s\t%s\t%s\n' "$round" "$commit" "$name" $((SECONDS - began)) "$code"
  if [ "$code" != 0 ]; then
    cp "$dir/log" "$dir.$round.$commit.$name.log"
    echo "the output is in $dir.$round.$commit.$name.log" >&2
  fi
}

# Stops the demo at the last line of its banner, where a terminal would get the prompt.
demo() {
  cargo demo --base-port 0 </dev/null &
  local pid=$!
  while kill -0 "$pid" && ! grep -q '^Stop: ' "$dir/log"; do sleep 0.2; done
  kill "$pid" 2>/dev/null || true
  wait "$pid"
}

# Changes a constant that each request passes.
change_server() {
  local file
  file=$(git grep -l '^const FRAME_ANSWERS: usize = 16_384;' crates/kvserver)
  sed -i '/^const FRAME_ANSWERS/s/16_384/16_000/' "$file"
}

for round in $(seq "${ROUNDS:-3}"); do
  for commit in "${commits[@]}"; do
    git clone --quiet --no-checkout . "$dir/clone"
    (
      cd "$dir/clone"
      git checkout --quiet "$commit"
      cargo fetch --quiet --locked
      if [ "$subject" = tests ]; then
        scope=$(grep -q 'cargo test --workspace' README.md && echo --workspace || true)
        timed tests cargo test ${scope:+"$scope"} --no-fail-fast </dev/null
      else
        timed demo demo
        change_server
        timed change demo
      fi
    )
    rm -rf "$dir/clone"
  done
  commits=("${commits[1]}" "${commits[0]}")
done
