#!/usr/bin/env bash
# Runs the examples in docs/how-to/other-languages.md, exactly as on the page, against a demo cluster whose first node is
# cut off, and the test of a Python cache under faults. Needs Python 3.10 with venv, npm, and the Debian packages
# golang-go golang-google-grpc-dev golang-google-protobuf-dev protoc-gen-go protoc-gen-go-grpc protobuf-compiler.
#
# BIN is the directory of kvctl and kvserver [default: target/debug].
set -euo pipefail
cd "$(dirname "$0")/../.."

root=$PWD
source tests/scripts/demo-cluster.sh target/debug

# Prints the first code block in this language below a heading.
block() {
  awk -v heading="## $1" -v fence="\`\`\`$2" '
    $0 == heading { inside = 1 }
    inside && $0 == "```" && taken { exit }
    taken { print }
    inside && $0 == fence { taken = 1 }' "$root/docs/how-to/other-languages.md"
}

expect() {
  if [ "$2" != "$3" ]; then
    printf '%s printed:\n%s\ninstead of:\n%s\n' "$1" "$2" "$3"
    exit 1
  fi
  echo "$1: as the page says"
}

addresses=$(sed -n 's/^ *endpoints *//p' "$work/demo.log")

mkdir -p "$work/python" "$work/src/shop" "$work/node"
cp crates/wire/proto/synod.proto "$work/node"
cp crates/wire/proto/synod.proto "$work/python"
cp crates/wire/proto/synod.proto "$work/src/shop"

cd "$work/python"
python3 -m venv venv
. venv/bin/activate
block Python sh | PIP_DISABLE_PIP_VERSION_CHECK=1 bash -e
block Python python >store.py
kvctl fault isolate n1
expect Python "$(python3 store.py "$addresses")" $'hello\n50'
kvctl fault heal
PYTHONPATH=$PWD python3 -B "$root/tests/scripts/python/watch_test.py"

# Debian installs Go libraries in a GOPATH, not as modules.
cd "$work/src/shop"
block Go sh | bash -e
block Go go >main.go
# Needed because Debian's gRPC is older than its protobuf. With the versions from `go get` it isn't needed.
cat >codec.go <<'GO'
package main

import (
	"google.golang.org/grpc/encoding"
	"google.golang.org/protobuf/proto"
)

type codec struct{}

func (codec) Name() string                             { return "proto" }
func (codec) Marshal(v interface{}) ([]byte, error)    { return proto.Marshal(v.(proto.Message)) }
func (codec) Unmarshal(b []byte, v interface{}) error  { return proto.Unmarshal(b, v.(proto.Message)) }
func init()                                            { encoding.RegisterCodec(codec{}) }
GO
export GO111MODULE=off GOPATH=$work:/usr/share/gocode GOCACHE=${GOCACHE:-$work/cache} GOFLAGS=
kvctl fault isolate n1
expect Go "$(go run . "$addresses")" 51

cd "$work/node"
# Without this file, npm would install into a project above this directory.
echo '{}' >package.json
block Node.js sh | bash -e
block Node.js js >store.mjs
expect Node.js "$(node store.mjs "$addresses")" 51
