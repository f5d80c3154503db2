#!/usr/bin/env bash
# Tests kvmon and the monitoring files in deploy/ with Consul, Prometheus, Alertmanager and OpenTelemetry's stubs. Needs
# root, Debian 12, micromamba and Python 3.11, and installs the other tools. All parts but `rules` need the programs.
#
#   tests/scripts/monitoring.sh [PART...]    runs tests/monitoring/test_PART.py [default: all]
#
# BIN is the directory of kvserver, kvctl, kvmon, kvmirror and kvredis [default: target/debug].
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/scripts/tools.sh
[ $# -gt 0 ] || set -- rules kvmon traces healthy faults network mirror tenants gateway

tools=$PWD/target/monitoring
# Debian's Prometheus lacks discovery by Consul, and conda-forge has neither promtool nor Alertmanager.
if [ ! -e "$tools/debian/.complete" ]; then (
  mkdir -p "$tools" && cd "$tools"
  apt-get -q update
  # Installing these packages would start their services.
  apt-get -q download prometheus prometheus-alertmanager
  for package in prometheus_*.deb prometheus-alertmanager_*.deb; do dpkg-deb -x "$package" debian; done
  touch debian/.complete
); fi
if [ "$*" != rules ]; then
  ensure_conda "$tools/conda" prometheus consul
  hash nft ip 2>/dev/null || DEBIAN_FRONTEND=noninteractive apt-get -q install -y --no-install-recommends iproute2 nftables
fi
ensure_venv "$tools/venv" googleapis-common-protos grafana-foundation-sdk==0.0.21 grpcio-tools opentelemetry-proto pytest pyyaml
export PATH=$tools/venv/bin:$tools/conda/bin:$tools/debian/usr/bin:$PATH PYTHONPYCACHEPREFIX=$tools/cache
# This cache starts empty. Unless Python may fill it, each start compiles the standard library again.
unset PYTHONDONTWRITEBYTECODE
PATH=$(realpath -m "${BIN:-target/debug}"):$PATH
work=$(mktemp -d)

run_part() {
  local pytest=(pytest -v -p no:cacheprovider --tb=short --basetemp "$work/$1" "tests/monitoring/test_$1.py")
  if [ "$1" = rules ]; then exec "${pytest[@]}"; fi
  # The namespaces have only loopback. Their processes, mounts and further namespaces end with pytest.
  unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  # shellcheck disable=SC2016 # the inner shell expands the variables
  SHARE=$tools/debian/usr/share exec unshare --net --pid --fork --kill-child --mount-proc bash -ec '
    ip link set lo up
    mount -t tmpfs tests /run
    mount -t overlay -o "lowerdir=$SHARE:/usr/share" templates /usr/share
    exec "$@"' - "${pytest[@]}"
}

# The parts mostly wait for alerts, so they run side by side.
trap 'jobs -p | xargs -r kill -KILL' EXIT
declare -A pids
for part in "$@"; do
  run_part "$part" >"$work/$part.log" 2>&1 &
  pids[$part]=$!
done
echo "running $*; the logs are in $work"
code=0
for part in "$@"; do
  wait "${pids[$part]}" || code=1
  cat "$work/$part.log"
done
[ "$code" != 0 ] || rm -rf "$work"
exit "$code"
