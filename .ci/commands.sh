# shellcheck shell=bash
# The commands of the steps in .ci/run: first those that install tools, then the builds and checks.

readonly SCHEDULES=1000 CLUSTERS=200 CLUSTERS_WITH_MEMBERS=200 COMBINATIONS=40 CONSTRAINED=30
# The folders whose slow tests mostly compute, and are quicker if they are optimized first.
readonly SEARCH_FOLDERS=(model testing/testkit crates/scripted crates/testcluster)
readonly SEARCH_TESTS=(--test models --test sim --test schedules --test clusters)
readonly SEEDED_BUG_TESTS=(--test mutants --test sim)
# All steps share one optimized build. It contains the seeded bugs, which only the searches can switch on.
readonly OPTIMIZED=(--profile sim --locked --features model/mutants)
readonly GATEWAY=(-p kvredis --locked)

# ---------------------------------------------------------------------------------------------------- tools

# Retries a command, because network errors are often temporary.
retry() {
  local try
  for try in 1 2 3; do
    if "$@"; then return; fi
    sleep $((try * 5))
  done
  "$@"
}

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

# Installs a word list from a Debian package. The smoke test uses the largest list that it finds.
install_words() {
  if [ -n "$(find /usr/share/dict -type f -size +1M 2>/dev/null)" ]; then return; fi
  retry as_root apt-get -q update
  retry as_root apt-get -q install -y --no-install-recommends wamerican-huge
}

# Installs the tools for network namespaces with netem, frozen file systems, and failing system calls.
install_tools() {
  local tool missing=
  for tool in ip tc fsfreeze mkfs.ext4 strace; do command -v "$tool" >/dev/null || missing=$tool; done
  if [ -z "$missing" ]; then return; fi
  retry as_root apt-get -q update
  retry as_root apt-get -q install -y --no-install-recommends iproute2 util-linux e2fsprogs strace
}

# Installs Node.js, Go and its gRPC library, for the examples in docs/how-to/other-languages.md, and the
# clients that test TLS.
install_languages() {
  local packages=()
  if ! command -v npm >/dev/null; then packages+=(nodejs npm); fi
  if ! command -v protoc-gen-go-grpc >/dev/null || [ ! -d /usr/share/gocode/src/google.golang.org/grpc ]; then
    packages+=(golang-go golang-google-grpc-dev golang-google-protobuf-dev protoc-gen-go protoc-gen-go-grpc
      protobuf-compiler python3-venv openssl curl)
  fi
  if [ ${#packages[@]} = 0 ]; then return; fi
  retry as_root apt-get -q update
  retry as_root apt-get -q install -y --no-install-recommends "${packages[@]}"
}

# Installs Chromium, Firefox and Node.js, for the tests of the console and the laboratory.
install_browsers() {
  local program packages=()
  for program in chromium firefox-esr; do
    if ! command -v "$program" >/dev/null; then packages+=("$program"); fi
  done
  if ! command -v npm >/dev/null; then packages+=(nodejs npm); fi
  if [ ${#packages[@]} = 0 ]; then return; fi
  retry as_root apt-get -q update
  retry as_root apt-get -q install -y --no-install-recommends "${packages[@]}"
}

# ---------------------------------------------------------------------------------------------------- checks

# Builds the unoptimized programs with the features of `cargo test`, so that the two builds share everything.
build_programs() {
  cargo build --locked --bin kvctl --bin kvserver --bin kvmirror --test tidy
}

build_optimized() {
  cargo build "${OPTIMIZED[@]}" --bin={kvctl,kvserver,kvmirror,model,sim} --example seeds \
    "${SEARCH_TESTS[@]}" "${SEEDED_BUG_TESTS[@]}"
}

check_gateway() {
  install_languages
  cargo clippy "${GATEWAY[@]}" --all-targets -- -D warnings
  cargo test "${GATEWAY[@]}"
  tests/scripts/redis.sh
}

test_stream_queues() {
  install_languages
  retry as_root apt-get -q update
  retry as_root apt-get -q install -y --no-install-recommends php-cli php-redis php-symfony-{event-dispatcher,redis-messenger}
  STREAMS=1 tests/scripts/redis.sh slow -k "taskiq or symfony"
}

simulate_gateway() {
  cargo clippy "${GATEWAY[@]}" --all-targets --features simulation -- -D warnings
  cargo test "${GATEWAY[@]}" --features simulation simulation
}

# Checks the shell scripts and the workflow.
lint_scripts() {
  local tools=$PWD/target/linters
  if [ ! -x "$tools/bin/actionlint" ]; then
    if command -v micromamba >/dev/null; then
      retry micromamba create -y -q -p "$tools" -c conda-forge actionlint shellcheck
    elif ! command -v actionlint >/dev/null || ! command -v shellcheck >/dev/null; then
      echo "install actionlint and shellcheck, or micromamba" >&2
      return 1
    fi
  fi
  PATH=$tools/bin:$PATH actionlint
  PATH=$tools/bin:$PATH shellcheck --external-sources --check-sourced --severity=warning .ci/run
  PATH=$tools/bin:$PATH shellcheck --external-sources --severity=warning tests/scripts/*.sh bench/*.sh \
    deploy/*/*.sh deploy/package/{postinst,postrm,prerm}
}

# Prints the names of the ignored tests whose reason begins with the word $1, in the folders that follow.
tests_marked() {
  local tier=$1
  shift
  git grep -h --untracked -A 4 "^ *#\[ignore = \"$tier:" -- "$@" |
    awk '/#\[ignore/ { marked = 1 } marked && sub(/^ *(async )?fn /, "") { sub(/\(.*/, ""); print; marked = 0 }'
}

# Runs the ignored tests in the list $1 with the command that follows. Fails if one of them doesn't run.
run_ignored() {
  local names=$1 name log=$scratch/ignored.$BASHPID
  shift
  [ -n "$names" ]
  # shellcheck disable=SC2086 # one argument for each name
  "$@" --no-fail-fast -- --ignored $names | tee "$log"
  for name in $names; do
    if ! grep -Eq "^test (.*::)?$name " "$log"; then
      echo "the test $name didn't run" >&2
      return 1
    fi
  done
}

# Runs the slow tier, except the searches. Its rolling upgrade builds the previous release from its commit, which a
# shallow clone lacks.
slow_tests() {
  if [ "$(git rev-parse --is-shallow-repository)" = true ]; then retry git fetch --quiet --unshallow; fi
  local names
  names=$(tests_marked slow '*.rs' "${SEARCH_FOLDERS[@]/#/:!}")
  SYNOD_PROGRAMS=$PWD/target/sim run_ignored "$names" cargo test --lib --tests
}

slow_searches() {
  local names
  names=$(tests_marked slow "${SEARCH_FOLDERS[@]/%//*.rs}")
  SYNOD_KVSERVER=$PWD/target/sim/kvserver run_ignored "$names" cargo test "${OPTIMIZED[@]}" "${SEARCH_TESTS[@]}"
}

# Runs the tests that need root or tools. They are built first, so that root writes no files to target.
root_faults() {
  cargo test --test system --no-run
  local names
  names=$(tests_marked root '*.rs')
  run_ignored "$names" privileged cargo test --test system
}

# These tests measure, so each has the machine to itself.
test_endurance() {
  SYNOD_PROGRAMS=$PWD/target/sim cargo test --test system endurance:: -- --ignored --nocapture --test-threads 1
}

test_outside() {
  cargo test --test system outside:: -- --ignored
}

test_kvmon() {
  cargo test --locked -p kvmon
  cargo test --test system kvmon_ -- --ignored
}

test_service() {
  cargo test "${OPTIMIZED[@]}" --test service -- --ignored --nocapture --test-threads 1
  tests/scripts/template.sh --outside
}

test_mirror() {
  MIRROR_ROUNDS=100 SYNOD_PROGRAMS=$PWD/target/sim cargo test --test system mirror:: -- \
    --include-ignored --nocapture --test-threads 1
}

test_tenants() {
  TENANT_KEYS=100000 SYNOD_PROGRAMS=$PWD/target/sim cargo test --test system tenants:: -- --include-ignored --nocapture
}

test_measurements() {
  CARGO_PROFILE_DEV_DEBUG=false cargo test --manifest-path bench/Cargo.toml --target-dir target/bench --locked
}

# Lints a page, and uses it in browsers as people do. $1 is the folder with its tests.
test_page() (
  cd "$1"
  npm run check
  npm test -- --test-reporter=spec
)

# Checks the laboratory's workspace, which includes tools/site and tools/exercise.
check_lab() {
  local manifest=(--manifest-path tools/lab/Cargo.toml)
  local packages=("${manifest[@]}" --target-dir target/lab --workspace --locked)
  retry cargo fetch "${manifest[@]}" --locked
  cargo fmt "${manifest[@]}" --all --check
  cargo clippy "${packages[@]}" --all-targets -- -D warnings
  RUSTDOCFLAGS='-D warnings' cargo doc "${packages[@]}" --no-deps
  cargo test "${packages[@]}"
}

# Builds the site, which checks its links, and tests its WebAssembly. Missing tools come from conda-forge. So does
# the standard library for WebAssembly, if rustup can't get it.
check_site() {
  local target=wasm32-unknown-unknown mdbook=$PWD/target/lab/mdbook toolchain=$PWD/target/lab/toolchain options=()
  if ! command -v mdbook >/dev/null && [ ! -x "$mdbook/bin/mdbook" ]; then
    retry micromamba create -y -q -p "$mdbook" -c conda-forge mdbook=0.5.2
  fi
  if [ -x "$toolchain/bin/cargo" ] || ! rustup target add "$target"; then
    [ -x "$toolchain/bin/cargo" ] ||
      retry micromamba create -y -q -p "$toolchain" -c conda-forge rust=1.96.0 "rust-std-$target=1.96.0"
    options=(--toolchain "$toolchain")
  fi
  # This fills npm's cache, so that the build needs no network for the editor.
  retry npm ci --prefix tools/exercise/web --ignore-scripts --no-audit --no-fund
  PATH=$PATH:$mdbook/bin cargo x site "${options[@]}"
  node --test --test-reporter=spec tools/lab/wasm/engine.test.js
}

# Shows that the judge of the exercises blames no reference in runs that it has never tried.
fresh_runs() {
  EXERCISE_OPTIONS="--runs 20000 --seed $(date +%s)" cargo test --manifest-path tools/lab/Cargo.toml \
    --target-dir target/lab --workspace --locked --test exercise the_references -- --nocapture
}

seeded_bugs() {
  cargo test "${OPTIMIZED[@]}" "${SEEDED_BUG_TESTS[@]}"
}

# Shows that each deep model finds a seeded bug that all models of `check all` miss. The arguments are for that check.
deep_bugs() {
  local pair code
  for pair in five:votes-of-other-slots candidates:rounds-compared members:last-change-recovered groups:first-vote-decides; do
    code=0
    target/sim/model check "deep-${pair%:*}" --mutant "${pair#*:}" >"$scratch/deep-bug" || code=$?
    [ "$code" = 9 ]
    grep VIOLATED "$scratch/deep-bug"
    target/sim/model check all --mutant "${pair#*:}" "$@"
  done
}

# Runs half of the schedules of one group on each core, and then the random scripts of shard moves and transactions.
# The seeds begin at $1, and end before $2.
random_schedules() {
  local seeds=target/sim/examples/seeds first=${1:-0} end=${2:-$SCHEDULES}
  local middle=$(((first + end) / 2))
  "$seeds" --seeds "$first..$middle" &
  local half=$!
  "$seeds" --seeds "$middle..$end"
  wait "$half"
  "$seeds" --kind moves --seeds "$first..$end"
  "$seeds" --kind transactions --seeds "$first..$end"
}

# Continues after the seeds of the group `proof`, with twice as many.
more_seeds() {
  random_schedules "$SCHEDULES" $((3 * SCHEDULES))
  target/sim/sim --seeds "$CLUSTERS..$((3 * CLUSTERS))"
}

# Simulates whole clusters in virtual time: the first seeds, the first ones with changes of members, watchers
# and snapshots, the first ones that combine all features, the first ones with scarce resources and bursts, and
# the first ones that compare deadlines. Finally the canary must fail, to prove that a run can fail.
simulated_clusters() {
  target/sim/sim --seeds "0..$CLUSTERS"
  target/sim/sim --seeds "1000000000..$((1000000000 + CLUSTERS_WITH_MEMBERS))"
  target/sim/sim --seeds "2000000000000000..$((2000000000000000 + COMBINATIONS))"
  target/sim/sim --seeds "6000000000000000..$((6000000000000000 + CONSTRAINED))"
  target/sim/sim --seeds "8000000000000000..$((8000000000000000 + CONSTRAINED))"
  target/sim/sim --seeds "10000000000000000..$((10000000000000000 + CONSTRAINED))"
  if target/sim/sim --seeds 0..2 --canary >/dev/null; then
    echo "the canary didn't fail"
    return 1
  fi
}

# Checks that the shipped packages and testcluster compile for macOS. Nothing is linked, so C code is left out.
# The standard library for macOS comes from rustup or, if rustup can't get it, from conda-forge.
check_macos() (
  local target=aarch64-apple-darwin toolchain=$PWD/target/macos/toolchain
  if [ -x "$toolchain/bin/cargo" ] || ! rustup target add "$target"; then
    [ -x "$toolchain/bin/cargo" ] ||
      retry micromamba create -y -q -p "$toolchain" -c conda-forge rust=1.96.0 "rust-std-$target=1.96.0"
    PATH=$toolchain/bin:$PATH
  fi
  RUSTFLAGS='-D warnings' CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true cargo check --locked \
    --target "$target" --target-dir target/macos -p kvserver -p kvctl -p client -p testcluster -p xtask -p kvmon -p kvmirror
)
