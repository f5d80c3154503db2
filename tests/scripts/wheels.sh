#!/usr/bin/env bash
# Builds the wheels, and follows docs/how-to/test-your-program.md with them, outside of the repository and without Rust.
# Needs Python with venv, npm, Go and binutils.
#
# BIN is the directory of kvctl, kvserver and kvredis [default: target/debug].
set -euo pipefail
cd "$(dirname "$0")/../.."

page=$PWD/docs/how-to/test-your-program.md
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cargo x package --only wheels --programs "${BIN:-target/debug}" --out "$work/wheels"
cd "$work"
mkdir tmp
PATH=$(tr : '\n' <<<"$PATH" | grep -v -e cargo -e rustup | paste -sd :)
export TMPDIR=$work/tmp PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_QUIET=1
unset SYNOD_KVCTL PYTHONPATH

fail() {
  echo "$1" >&2
  exit 1
}

# Writes the code blocks below a heading to block.1, block.2 and so on. It skips those with output.
extract() {
  rm -f block.*
  awk -v heading="## $1" '
    /^## / { inside = $0 == heading }
    inside && /^```/ { file = file ? "" : /text/ ? "/dev/null" : "block." ++count; next }
    file { print >file }' "$page"
}

# Saves a block under the name in its first line, or else as the commands of the example.
paste_block() {
  local name
  name=$(sed -En '1s,^(#|//) ,,p' "$1")
  cp "$1" "${name:-commands.sh}"
}

extract Install
# shellcheck disable=SC1091 # it comes from the page
source block.1 >output
[ "$(tail -n 1 output)" = 1 ] || fail "kvctl has counted $(tail -n 1 output) times"
[ -s .venv/share/synod/synod.proto ]
grep -q Roblox .venv/lib/*/site-packages/synod_programs-*.dist-info/licenses/THIRD-PARTY-NOTICES
needed=$(readelf -V .venv/bin/kv* | grep -oP 'GLIBC_2\.\K\d+' | sort -n | tail -n 1)
tagged=$(echo wheels/synod_programs-* | grep -oP 'manylinux_2_\K\d+')
[ "$tagged" -ge "$needed" ] || fail "the programs need glibc 2.$needed, but the wheel claims 2.$tagged"

for language in pytest Node.js Go; do
  extract "$language"
  blocks=(block.*)
  for block in "${blocks[@]::${#blocks[@]}-1}"; do paste_block "$block"; done
  if bash -e commands.sh >output 2>&1; then fail "$language: the test passes before the repair"; fi
  grep -q 'counted 2 times' output || fail "$(cat output)"
  paste_block "${blocks[-1]}"
  bash -e commands.sh >output 2>&1 || fail "$(cat output)"
  echo "$language: as the page says"
done
[ -z "$(gofmt -l ./*.go)" ] || fail "the Go example isn't formatted"

deactivate
.venv/bin/pytest -q test_counter.py
extract 'In CI'
sed '1,/run: |/d' block.1 | bash -e >/dev/null
[ -z "$(find tmp -name 'synod-demo-*')" ] || fail "a demo has left its directory"
