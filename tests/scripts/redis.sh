#!/usr/bin/env bash
# Runs the quick tests of tools/kvredis/tests. With the argument `slow`, it runs all tests, which need
# npm. Further arguments go to pytest. Needs venv, and micromamba unless Valkey is in PATH.
#
# BIN is the directory of kvredis, kvctl, kvserver and kvmirror [default: target/debug].
# STREAMS=1 adds the job queues taskiq and Symfony Messenger to `slow`. `.ci/run redis-streams` installs their PHP.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/scripts/tools.sh

work=$PWD/target/redis
tests=tools/kvredis/tests
SYNOD_KVCTL=$(cd "${BIN:-target/debug}" && pwd)/kvctl
export SYNOD_KVCTL PATH=$PATH:$work/valkey/bin NODE_PATH=$work/node_modules
export PIP_DISABLE_PIP_VERSION_CHECK=1 PYTHONPYCACHEPREFIX=$work/bytecode
# This cache starts empty. Unless Python may fill it, each start compiles the standard library again.
unset PYTHONDONTWRITEBYTECODE

packages=(grpcio==1.86.1 protobuf==7.37.1 pytest==9.2.0)
selection='not slow'
if [ "${1:-}" = slow ]; then
  shift
  selection=
  packages+=(redis==8.2.1 django==5.2.7 flask==3.1.3 flask-session==0.8.0 limits==5.8.0)
  packages+=(celery==5.7.0 kombu==5.7.0 rq==3.1.0)
  npm install --prefix "$work" --silent --no-audit --no-fund --ignore-scripts --save-exact ioredis@6.1.0 bullmq@6.9.0
  if [ "${STREAMS:-}" = 1 ]; then
    packages+=(taskiq==0.13.0 taskiq-redis==1.2.4)
    php -l "$tests/queues/symfony_jobs.php"
  fi
fi

hash valkey-server redis-cli 2>/dev/null || ensure_conda "$work/valkey" valkey-server=9.1.0
ensure_venv "$work/venv" "${packages[@]}"
"$work/venv/bin/python" -m pytest -q "$tests" -m "$selection" "$@"
