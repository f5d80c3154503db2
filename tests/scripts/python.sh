#!/usr/bin/env bash
# Checks clients/python: its generated code, all tests with current dependencies, and the quick tests with the oldest
# supported ones. With the argument `quick`, it runs only the quick tests, with current dependencies. With `generate`, it
# only writes the generated code. Needs git, ps and venv.
#
# BIN is the directory of kvctl, kvserver and kvmirror [default: target/debug].
# OLD_PYTHON runs the oldest dependencies, which have wheels for Python 3.10 to 3.12 [default: python3].
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/scripts/tools.sh

work=$PWD/target/python
generated=clients/python/src/synod/generated
export PIP_DISABLE_PIP_VERSION_CHECK=1 PYTHONPYCACHEPREFIX=$work/bytecode
# This cache starts empty. Unless Python may fill it, each start compiles the standard library again.
unset PYTHONDONTWRITEBYTECODE

# Arguments: the name of an environment, its interpreter, and its packages.
prepare() {
  PYTHON=$2 ensure_venv "$work/$1" "${@:3}"
  retry "$work/$1/bin/python" -m pip install --quiet --no-compile ./clients/python
}

generate() {
  mkdir -p "$1"
  "$work/old/bin/python" -m grpc_tools.protoc -I crates/wire/proto --python_out="$1" --pyi_out="$1" synod.proto
}

integrations=(gevent==26.9.0 opentelemetry-instrumentation-grpc==0.67b2)
prepare old "${OLD_PYTHON:-python3}" grpcio==1.62.3 grpcio-tools==1.62.3 protobuf==4.25.0 pytest==7.4.4 \
  "${integrations[@]}"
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
prepare new python3 grpcio protobuf 'flit_core<5' pytest==9.2.0 "${integrations[@]}"

cd clients/python
if [ "${1:-}" = quick ]; then
  "$work/new/bin/pytest" -q -m 'not slow'
else
  "$work/new/bin/pytest" -q
  "$work/old/bin/pytest" -q -m 'not slow'
fi
