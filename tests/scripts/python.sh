#!/usr/bin/env bash
# Checks clients/python: its generated code, ruff, mypy, all tests with current dependencies, and the fast tests with the
# oldest supported ones. With the argument `generate`, it only writes the generated code. Needs git, ps and venv.
#
# BIN is the directory of kvctl, kvserver and kvmirror [default: target/debug].
# OLD_PYTHON runs the oldest dependencies, which have wheels for Python 3.10 to 3.12 [default: python3].
set -euo pipefail
cd "$(dirname "$0")/../.."

work=$PWD/target/python
generated=clients/python/src/synod/generated
export PIP_DISABLE_PIP_VERSION_CHECK=1 PYTHONPYCACHEPREFIX=$work/bytecode RUFF_NO_CACHE=true
# This cache starts empty. Unless Python may fill it, each start compiles the standard library again.
unset PYTHONDONTWRITEBYTECODE

# Arguments: the name of an environment, its interpreter, and its packages.
prepare() {
  local python=$work/$1/bin/python
  if [ "$("$python" -VV 2>/dev/null)" != "$("$2" -VV)" ]; then "$2" -m venv --clear "$work/$1"; fi
  "$python" -m pip install --quiet --no-compile --upgrade "${@:3}" ./clients/python
}

generate() {
  mkdir -p "$1"
  "$work/old/bin/python" -m grpc_tools.protoc -I crates/wire/proto --python_out="$1" --pyi_out="$1" synod.proto
}

prepare old "${OLD_PYTHON:-python3}" grpcio==1.62.3 grpcio-tools==1.62.3 protobuf==4.25.0 pytest==7.4.4 gevent==26.9.0
if [ "${1:-}" = generate ]; then
  generate "$generated"
  exit
fi
generate "$work/generated"
if ! diff --brief --exclude='__*' "$generated" "$work/generated"; then
  echo "$generated doesn't match synod.proto: run tests/scripts/python.sh generate" >&2
  exit 1
fi

SYNOD_KVCTL=$(cd "${BIN:-target/debug}" && pwd)/kvctl
export SYNOD_KVCTL
prepare new python3 grpcio protobuf 'flit_core<5' pytest==9.2.0 ruff==0.14.0 mypy==1.18.2 \
  types-grpcio==1.85.0.20261028 types-protobuf==7.37.0.20261223 gevent==26.9.0

cd clients/python
"$work/new/bin/ruff" check
"$work/new/bin/ruff" format --check
"$work/new/bin/mypy" --strict --cache-dir "$work/mypy"
"$work/new/bin/pytest" -q
"$work/old/bin/pytest" -q -m 'not slow'
