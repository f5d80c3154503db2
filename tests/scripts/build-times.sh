#!/usr/bin/env bash
# Measures the first builds of a commit in a fresh clone, in seconds.
#
#   tests/scripts/build-times.sh tests [COMMIT]     `cargo demo`, and then the build and the run of `cargo test`
#   tests/scripts/build-times.sh install [COMMIT]   the installation of all programs
#   tests/scripts/build-times.sh client [COMMIT]    a user's crate with only the client, in Cargo's default profile
#   tests/scripts/build-times.sh cluster [COMMIT]   the same with a test cluster
set -euo pipefail
cd "$(dirname "$0")/../.."

subject=${1:-}
if ! [[ $subject =~ ^(tests|install|client|cluster)$ ]]; then
  echo "usage: tests/scripts/build-times.sh tests|install|client|cluster [COMMIT]" >&2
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

# Builds the example $1 in a crate of its own, which depends on the package $2, or on `synod` with the features $3.
build_outside() {
  local source="git = \"file://$PWD\", rev = \"$commit\"" dependency
  dependency="$2 = { $source }"
  if [ -e crates/synod ]; then dependency="synod = { $source, features = [$3] }"; fi
  cargo new --quiet --vcs none ../user
  cp "examples/$1.rs" ../user/src/main.rs
  cp rust-toolchain.toml Cargo.lock ../user
  cd ../user
  printf '%s\n' "$dependency" 'tokio = { version = "1", features = ["macros", "rt"] }' >>Cargo.toml
  cargo fetch --quiet
  timed cargo build
  echo "$(grep -c Compiling "$dir/log") packages, $(du -sh "$CARGO_TARGET_DIR" | cut -f1)"
}

if [ "$subject" = client ]; then
  build_outside client client ''
elif [ "$subject" = cluster ]; then
  build_outside cluster_test testcluster '"testing"'
elif [ "$subject" = tests ]; then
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
