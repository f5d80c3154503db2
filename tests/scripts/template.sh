#!/usr/bin/env bash
# Runs the commands of docs/tutorials/service.md, and compares their output with the page.
#
# With --outside, it first follows the page to copy the template beside a clone of the last commit, and builds and tests
# it there. That takes several minutes.
set -euo pipefail
cd "$(dirname "$0")/../.."
page=$PWD/docs/tutorials/service.md work=$(mktemp -d) dev=
trap '[ -z "$dev" ] || { kill "$dev"; wait "$dev"; }; rm -rf "$work"' EXIT
blocks() { awk -v start="\`\`\`$1" '/^```/ { shown = $0 == start; next } shown' "$page"; }

if [ "${1:-}" = --outside ]; then
  git clone --quiet . "$work/synod"
  cd "$work/synod"
  eval "$(blocks sh)"
  CARGO_PROFILE_DEV_DEBUG=false cargo test --quiet
else
  cargo build --quiet --bin job-queue --example worker
fi
built=${CARGO_TARGET_DIR:-target}/debug

touch "$work/dev"
"$built/job-queue" dev --base-port 0 >"$work/dev" &
dev=$!
for _ in $(seq 3000); do
  if grep -q 'is ready' "$work/dev" || ! kill -0 "$dev"; then break; fi
  sleep 0.1
done
mapfile -t ports < <(grep -o '127.0.0.1:[0-9]*' "$work/dev")
export JOB_QUEUE_ENDPOINTS=${ports[0]} JOB_QUEUE_TIMEOUT=300s no_proxy=127.0.0.1

blocks console | sed -n -e "s|127.0.0.1:8301|${ports[1]}|; s|127.0.0.1:8302|${ports[3]}|" \
  -e "s|cargo run -q -- |$built/job-queue |; s|cargo run -q --example worker|$built/examples/worker ${ports[0]}|" \
  -e 's/^\$ //p' >"$work/commands"
diff <(blocks console | grep -v '^\$ ') <(bash -e "$work/commands")
echo "template: $(wc -l <"$work/commands") commands print what the tutorial shows"
