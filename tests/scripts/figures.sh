#!/usr/bin/env bash
# Measures the figures in docs/explanation/performance.md on a demo cluster of three nodes on this machine: writes and
# reads per second, the latency of a single client, and how long writes stop when a leader is killed. The
# machine must be idle otherwise.
#
# BIN is the directory of kvctl and kvserver [default: target/dist], SECONDS_EACH the duration of each
# measurement [default: 20].
set -euo pipefail
cd "$(dirname "$0")/../.."

readonly EACH=${SECONDS_EACH:-20}
source tests/scripts/demo-cluster.sh target/dist

measure() {
  local name=$1
  shift
  printf '%-52s %s\n' "$name" "$(kvctl bench --seconds "$EACH" "$@")"
}

printf '%s, %s cores, load %s\n' "$(uname -sr)" "$(nproc)" "$(cut -d ' ' -f 1 /proc/loadavg)"
measure "put, 256 clients, 16 B keys, 100 B values" --workload put --clients 256
measure "put, 1 client" --workload put --clients 1
measure "append, 256 clients" --workload append --clients 256 --value-bytes 4
measure "get linearizable, 256 clients" --workload get --clients 256
measure "get by lease, 256 clients" --workload get --clients 256 --consistency lease
measure "get linearizable, 1 client" --workload get --clients 1
measure "get by lease, 1 client" --workload get --clients 1 --consistency lease
measure "half put, half get linearizable, 256 clients" --workload mixed --clients 256
# The two groups need leaders on different nodes. Otherwise the result doesn't include communication between
# nodes.
kvctl member transfer-leader --group 1 --to 1 >&2
kvctl member transfer-leader --group 2 --to 2 >&2
measure "transaction in one group, 1 client" --workload txn --local --clients 1
measure "transaction over two groups, 1 client" --workload txn --across --clients 1
measure "put, 64 clients" --workload put --clients 64
measure "transaction in one group, 64 clients" --workload txn --local --clients 64
measure "transaction over two groups, 64 clients" --workload txn --across --clients 64

kill "$demo"
wait "$demo" || true
demo=
cargo run --quiet --release -p measurements --example failover
