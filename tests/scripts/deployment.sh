#!/usr/bin/env bash
# Lints and tests the packages, the image, the Ansible role and the Helm chart. Needs root, Debian, micromamba and
# Python 3.11, and installs all other tools. Arguments go to pytest, such as `-k helm`.
#
# BIN is the directory of kvserver, kvctl, kvmon, kvmirror and kvredis [default: target/debug].
# PREVIOUS_BIN, if set, has the programs of release 0.6.0, from which Ansible then upgrades.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/scripts/tools.sh
[ "$(id -u)" = 0 ] || { echo "run this script as root: the tests create namespaces" >&2; exit 1; }

tools=$PWD/target/operations/tools venv=$PWD/target/operations/venv
ensure_conda "$tools" kubernetes-helm kubernetes-client kubernetes-server etcd buildah docker-compose prometheus
# Upgrades of the chart are tested with each of these, because they differ in how they update pods and apply changes.
export PLATFORMS=$PWD/target/operations/platforms
for platform in 1.33-3 1.33-4 1.34-4; do
  ensure_conda "$PLATFORMS/$platform" "kubernetes-server=${platform%-*}" "kubernetes-helm=${platform#*-}"
done
ensure_venv "$venv" 'ansible-core==2.19.*' ansible-lint pytest
debian=(dpkg-dev iproute2 netavark procps systemd umoci)
if ! dpkg --status "${debian[@]}" &>/dev/null; then
  apt-get -q update
  DEBIAN_FRONTEND=noninteractive apt-get -q install -y --no-install-recommends "${debian[@]}"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export PATH=$venv/bin:$tools/bin:$PATH PACKAGES=$work/packages PYTHONPYCACHEPREFIX=$venv/cache LC_ALL=C.UTF-8
# This cache starts empty. Unless Python may fill it, each start compiles the standard library again.
unset PYTHONDONTWRITEBYTECODE
BIN=$(realpath "${BIN:-target/debug}")
export BIN
# The tests get another HOME, and the image's notices need Cargo.
export CARGO_HOME=${CARGO_HOME:-$HOME/.cargo} RUSTUP_HOME=${RUSTUP_HOME:-$HOME/.rustup}

helm lint --strict --quiet --set=config.tls.{peers,clients,http}=off \
  '--set-json=networkPolicy.from=[{"podSelector":{}}]' deploy/helm/synod
# Lints a copy, because ansible-lint writes a cache into the project.
cp -RL deploy/ansible "$work"
(cd "$work/ansible" && HOME=$work ansible-lint --offline --profile production -q site.yml)
cargo x package --programs "$BIN" --out "$PACKAGES"

# The namespaces have only loopback, and their processes and mounts end with pytest. Their shell collects orphans.
mkdir "$work/tests"
# shellcheck disable=SC2016 # the inner shell expands the variables
HOME=$work/tests unshare --net --pid --fork --kill-child --mount-proc bash -ec '
  ip link set lo up
  mount -t tmpfs tests "$HOME"
  pytest -v -p no:cacheprovider --tb=short --basetemp "$HOME/pytest" tests/deployment "$@" &
  wait $!' - "$@"
