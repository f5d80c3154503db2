# shellcheck shell=bash
# Starts a demo cluster for the script that sources this file. When the script ends, the cluster stops and
# $work is removed.
#
# The argument is the directory of kvctl and kvserver. BIN overrides it. BASE_PORT is the first port [default:
# any free ports].
bin=$(cd "${BIN:-$1}" && pwd)
work=$(mktemp -d "${TMPDIR:-/tmp}/synod-demo.XXXXXX")
export KVCTL_DEMO=$work/demo PATH=$bin:$PATH
demo=

end() {
  if [ -n "$demo" ]; then kill "$demo" 2>/dev/null || true; wait "$demo" 2>/dev/null || true; fi
  rm -rf "$work"
}
trap end EXIT

mkdir "$work/demo"
kvctl demo --no-shell --data-dir "$work/demo" --base-port "${BASE_PORT:-0}" >"$work/demo.log" 2>&1 &
demo=$!
for _ in $(seq 300); do
  if [ -s "$work/demo/demo.json" ]; then break; fi
  sleep 0.1
done
if [ ! -s "$work/demo/demo.json" ]; then
  echo "the demo didn't start:" >&2
  cat "$work/demo.log" >&2
  exit 1
fi
