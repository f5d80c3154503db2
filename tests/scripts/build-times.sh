#!/usr/bin/env bash
# Measures the first builds of a commit in a fresh clone, in seconds.
#
#   tests/scripts/build-times.sh tests [COMMIT]     `cargo demo`, and then the build and the run of `cargo test`
#   tests/scripts/build-times.sh install [COMMIT]   the installation of all programs
set -euo pipefail
cd "$(dirname "$0")/../.."

subject=${1:-}
if [[ $subject != tests && $subject != install ]]; then
  echo "usage: tests/scripts/build-times.sh tests|install [COMMIT]" >&2
  exit 2
fi
commit=$(git rev-parse --verify "${2:-HEAD}")
dir=$(mktemp -d "${TMPDIR:-/tmp}/synod-build-times.XXXXXX")
trap 'rm -rf "$dir"' EXIT
git clone --quiet --no-checkout . "$dir/clone"
cd "$dir/clone"
git checkout --quiet "$commit"
export CARGO_TARGET_DIR=$PWD/target CARGO_INSTALL_ROOT=$dir
cargo fetch --quiet --locked

timed() {
  local TIMEFORMAT="%0R elapsed, %0U user, %0S system: $*"
  time "$@" </dev/null >"$dir/log" 2>&1 || { cat "$dir/log"; return 1; }
}

if [ "$subject" = tests ]; then
  timed cargo demo --base-port 0 --exec "put a 1"
  timed cargo test --no-run
  timed cargo test
elif [ -e xtask/src/install.rs ]; then
  timed cargo x install
else
  timed cargo install --locked --profile dist --path crates/kvserver
  timed cargo install --locked --profile dist --path crates/kvctl
  timed cargo install --locked --path tools/kvmon
  timed cargo install --locked --profile dist --path tools/kvmirror
fi
