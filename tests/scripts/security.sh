#!/usr/bin/env bash
# Runs the commands of docs/how-to/secure.md. Then calls every RPC and page of that cluster with Python's gRPC and with
# OpenSSL, as every kind of user and stranger. Needs Python 3.10 with venv, openssl and curl.
#
# BIN is the directory of kvctl and kvserver [default: target/debug].
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/scripts/tools.sh

root=$PWD work=$(mktemp -d)
PATH=$(realpath "${BIN:-target/debug}"):$PATH
# The page's ports are free on an address that only this process uses.
host=127.$((128 + $$ / 65536)).$(($$ / 256 % 256)).$(($$ % 256))
export KVCTL_TIMEOUT=60s KVCTL_NODE_TIMEOUT=20s no_proxy=$host

finish() {
  local code=$?
  jobs -p | xargs -r kill
  wait
  if [ "$code" = 0 ]; then rm -rf "$work"; else echo "the output and the logs are in $work" >&4; fi
}
exec 4>&2
trap finish EXIT

# Prints all code blocks in this language.
blocks() {
  awk -v fence="\`\`\`$1" '$0 == "```" { taken = 0 } taken; $0 == fence { taken = 1 }' "$root/docs/how-to/secure.md"
}

cd "$work"
blocks sh | sed "s/127\.0\.0\.1/$host/g" >page.sh
# shellcheck source=/dev/null
source page.sh >output 2>&1
cat output
blocks text | while read -r line; do grep -qxF "$line" output; done

venv=$root/target/grpc-venv
ensure_venv "$venv" grpcio-tools
"$venv/bin/python" -m grpc_tools.protoc -I "$root/crates/wire/proto" --python_out=. synod.proto
GRPC_VERBOSITY=NONE PYTHONPATH=$work "$venv/bin/python" -B "$root/tests/scripts/python/access_test.py" "$host"
