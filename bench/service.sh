#!/usr/bin/env bash
# Compares the commands of a counter service with the puts of the store: three nodes and 256 callers each, in turn.
#
#   bench/service.sh KVCTL SAMPLE_SERVICE [ROUNDS]
set -euo pipefail
kvctl=$1 sample=$2 rounds=${3:-5} work=$(mktemp -d)
"$kvctl" demo --no-shell --base-port 0 --data-dir "$work/store" >/dev/null &
store=$!
"$sample" dev --base-port 0 >"$work/dev" &
service=$!
trap 'kill "$store" "$service"; wait; rm -rf "$work"' EXIT
for _ in $(seq 600); do
  if [ -e "$work/store/demo.json" ] && grep -q 'is ready' "$work/dev"; then break; fi
  sleep 0.1
done
address=$(grep -o '127.0.0.1:[0-9]*' "$work/dev" | sed -n 1p)

echo "ratio commands/s puts/s"
for round in $(seq 0 "$rounds"); do
  puts=$(KVCTL_DEMO=$work/store "$kvctl" -o json bench --clients 256 --seconds 4 | sed 's/.*"ops_per_s":\([0-9]*\).*/\1/')
  sleep 2
  commands=$(SAMPLE=load "$sample" "$address")
  sleep 2
  # In round 0, both create the segments of their logs.
  [ "$round" = 0 ] || awk "BEGIN { printf \"%.2f %d %d\n\", $commands / $puts, $commands, $puts }"
done | sort -n
