# shellcheck shell=bash
# The commands of the steps in .ci/run: first those that install tools, then the builds and checks.

# With the code generator, Cargo would compile the macros again, and everything that uses them.
readonly PACKAGES=(--locked --workspace --exclude wire-codegen)
# All steps share one optimized build. It contains the seeded bugs, which only the searches can switch on.
readonly OPTIMIZED=(--locked --config .ci/optimized.toml --features model/mutants --target-dir target/optimized)
# The directory of its programs.
readonly FAST=$PWD/target/optimized/debug
# The test targets whose slow tests use that build.
readonly OPTIMIZED_TESTS=(clusters models schedules sim)
readonly SLOW=(cargo nextest run --profile slow --run-ignored only)
readonly LAB=(--locked --manifest-path tools/lab/Cargo.toml --target-dir target/lab --workspace)

# ---------------------------------------------------------------------------------------------------- tools

as_root() {
  if [ "$(id -u)" = 0 ]; then env DEBIAN_FRONTEND=noninteractive "$@"; else sudo DEBIAN_FRONTEND=noninteractive "$@"; fi
}

# Runs a command as root, with the tools of this user.
privileged() {
  local name keep=()
  for name in PATH HOME RUSTUP_HOME CARGO_{HOME,TARGET_DIR,INCREMENTAL,PROFILE_DEV_DEBUG}; do
    if [ -n "${!name:-}" ]; then keep+=("$name=${!name}"); fi
  done
  as_root env "${keep[@]}" "$@"
}

install_packages() {
  retry as_root apt-get -q update
  retry as_root apt-get -q install -y --no-install-recommends "$@"
}

# Tests of upgrades need the commits of earlier releases, which a shallow clone lacks.
fetch_history() {
  if [ "$(git rev-parse --is-shallow-repository)" = true ]; then retry git fetch --quiet --unshallow; fi
}

# Installs a word list. The smoke test uses the largest list that it finds.
install_words() {
  [ -n "$(find /usr/share/dict -type f -size +1M 2>/dev/null)" ] || install_packages wamerican-huge
}

# Installs the tools for network namespaces with netem, frozen file systems, and failing system calls.
install_tools() {
  hash ip tc fsfreeze mkfs.ext4 strace 2>/dev/null || install_packages iproute2 util-linux e2fsprogs strace
}

install_nextest() {
  hash cargo-nextest 2>/dev/null || ensure_conda "$PWD/target/nextest-tool" cargo-nextest
}

install_venv() {
  python3 -c 'import ensurepip' 2>/dev/null || install_packages python3-venv
  hash ps curl 2>/dev/null || install_packages procps curl
}

install_node() {
  hash npm 2>/dev/null || install_packages nodejs npm
}

install_browsers() {
  hash chromium firefox-esr 2>/dev/null || install_packages chromium firefox-esr
}

# Installs Go and its gRPC library, for the examples in docs/how-to/other-languages.md, and the clients that test TLS.
install_languages() {
  if hash protoc-gen-go-grpc openssl curl 2>/dev/null && [ -d /usr/share/gocode/src/google.golang.org/grpc ]; then return; fi
  install_packages golang-go golang-google-{grpc,protobuf}-dev protoc-gen-go{,-grpc} protobuf-compiler openssl curl
}

# ---------------------------------------------------------------------------------------------------- checks

build_optimized() {
  cargo build "${OPTIMIZED[@]}" --bin={kvctl,kvserver,kvmirror,model,sim} --example seeds --test mutants \
    "${OPTIMIZED_TESTS[@]/#/--test=}"
}

# Checks the format, the lints and the generated code.
lint_packages() {
  cargo fmt --all --check
  # This selection shares its macros and its C code with the tests.
  cargo clippy "${PACKAGES[@]}" --all-targets -- -D warnings
  cargo clippy --locked -p wire-codegen --all-targets -- -D warnings
  cargo test --locked -p wire-codegen
}

# The features that other packages enable could hide a missing one.
check_features() {
  cargo check --locked -p scripted
  # A user's tests build the nodes without their command lines.
  cargo clippy --locked -p synod-testcluster -- -D warnings
}

# Checks the format and the lints of the workspace in the folder $1.
lint_workspace() {
  local manifest=(--manifest-path "$1/Cargo.toml")
  retry cargo fetch "${manifest[@]}" --locked
  cargo fmt "${manifest[@]}" --all --check
  cargo clippy "${manifest[@]}" --target-dir "target/${1##*/}" --locked --workspace --all-targets -- -D warnings
}

check_docs() {
  RUSTDOCFLAGS='-D warnings' cargo doc --locked --workspace --no-deps
  RUSTDOCFLAGS='-D warnings' cargo doc "${LAB[@]}" --no-deps
}

# Runs the slow tier, which .config/nextest.toml defines, except for tests/system.
slow_tests() {
  local optimized code=0
  optimized="($(printf 'binary(%s) | ' "${OPTIMIZED_TESTS[@]}") none())"
  SYNOD_PROGRAMS=$FAST SYNOD_KVSERVER=$FAST/kvserver \
    "${SLOW[@]}" "${OPTIMIZED[@]}" "${OPTIMIZED_TESTS[@]/#/--test=}" --filterset "$optimized" || code=$?
  "${SLOW[@]}" "${PACKAGES[@]}" --filterset "not ($optimized | binary(system))" || code=$?
  return "$code"
}

# Runs the rest of that tier. The optimized build has no kvmon.
slow_system_tests() {
  local code=0
  cargo build "${OPTIMIZED[@]}" --bin job-queue --test system
  SYNOD_PROGRAMS=$FAST SYNOD_KVSERVER=$FAST/kvserver \
    "${SLOW[@]}" "${OPTIMIZED[@]}" --test system --filterset 'not test(kvmon_)' || code=$?
  "${SLOW[@]}" "${PACKAGES[@]}" --filterset 'binary(system) & test(kvmon_)' || code=$?
  return "$code"
}

# Runs the tests that need root or tools. They are built first, so that root writes no files to target.
root_faults() {
  cargo test --test system --no-run
  privileged cargo test --test system nemesis::root:: -- --ignored
}

# Runs the tests of the module $2 with the programs in $1. They measure, so each has the machine to itself.
test_alone() {
  SYNOD_PROGRAMS=$1 cargo test --test system "$2" -- --include-ignored --nocapture --test-threads 1
}

# Runs the long tests of services. No other step spends its time in that package, so only this one optimizes it.
test_services() {
  cargo test "${OPTIMIZED[@]}" --config profile.dev.package.synod-service.opt-level=2 --test service -- --ignored --test-threads 1
}

test_stream_queues() {
  install_packages php-cli php-redis php-symfony-{event-dispatcher,redis-messenger}
  STREAMS=1 tests/scripts/redis.sh slow -k "taskiq or symfony"
}

# Uses a page in browsers, as people do. $1 is the folder with its tests.
test_page() {
  npm test --prefix "$1" -- --test-reporter=spec
}

# Builds the site, which checks its links, and tests its WebAssembly. Missing tools come from conda-forge. So does
# the standard library for WebAssembly, if rustup can't get it.
check_site() {
  local target=wasm32-unknown-unknown mdbook=$PWD/target/lab/mdbook toolchain=$PWD/target/lab/toolchain options=()
  hash mdbook 2>/dev/null || ensure_conda "$mdbook" mdbook=0.5.2
  if [ -x "$toolchain/bin/cargo" ] || ! rustup target add "$target"; then
    ensure_conda "$toolchain" rust=1.96.0 "rust-std-$target=1.96.0"
    options=(--toolchain "$toolchain")
  fi
  # This fills npm's cache, so that the build needs no network for the editor.
  retry npm ci --prefix tools/exercise/web --ignore-scripts --no-audit --no-fund
  PATH=$PATH:$mdbook/bin cargo x site "${options[@]}"
  node --test --test-reporter=spec tools/lab/wasm/engine.test.js
}

# Shows that the judge of the exercises blames no reference in runs that it has never tried.
fresh_runs() {
  EXERCISE_OPTIONS="--runs 20000 --seed $(date +%s)" cargo test "${LAB[@]}" --test exercise the_references -- --nocapture
}

# Shows that each deep model finds a seeded bug, and that `check all` misses all but the first. The arguments are for that check.
deep_bugs() {
  local pair code
  for pair in five:votes-of-other-slots candidates:rounds-compared members:last-change-recovered groups:first-vote-decides; do
    code=0
    "$FAST/model" check "deep-${pair%:*}" --mutant "${pair#*:}" >"$scratch/deep-bug" || code=$?
    [ "$code" = 9 ]
    grep VIOLATED "$scratch/deep-bug"
    [ "${pair%:*}" = five ] || "$FAST/model" check all --mutant "${pair#*:}" "$@"
  done
}

# Runs half of the schedules of one group on each core, and then the random scripts of shard moves and transactions.
# The seeds begin at $1, and end before $2.
random_schedules() {
  local seeds=$FAST/examples/seeds first=$1 end=$2
  local middle=$(((first + end) / 2))
  "$seeds" --seeds "$first..$middle" &
  local half=$!
  "$seeds" --seeds "$middle..$end"
  wait "$half"
  "$seeds" --kind moves --seeds "$first..$end"
  "$seeds" --kind transactions --seeds "$first..$end"
}

# Simulates a cluster for each seed in the range $1. The canary must fail, to prove that a run can fail.
simulated_clusters() {
  "$FAST/sim" --seeds "$1"
  if "$FAST/sim" --seeds 0..2 --canary >/dev/null; then
    echo "the canary didn't fail"
    return 1
  fi
}

# Checks that the shipped packages and testcluster compile for macOS. Nothing is linked, so C code is left out.
# The standard library for macOS comes from rustup or, if rustup can't get it, from conda-forge.
check_macos() (
  local target=aarch64-apple-darwin toolchain=$PWD/target/macos/toolchain
  if [ -x "$toolchain/bin/cargo" ] || ! rustup target add "$target"; then
    ensure_conda "$toolchain" rust=1.96.0 "rust-std-$target=1.96.0"
    PATH=$toolchain/bin:$PATH
  fi
  RUSTFLAGS='-D warnings' CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true cargo check --locked \
    --target "$target" --target-dir target/macos -p synod-kvserver -p synod-kvctl -p synod-client -p synod-testcluster -p xtask -p kvmon -p kvmirror
)
