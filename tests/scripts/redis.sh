#!/usr/bin/env bash
# Runs the linters and the quick tests of tools/kvredis/tests. With the argument `slow`, it runs all tests, which need
# npm. Further arguments go to pytest. Needs venv, and micromamba unless Valkey and selene are in PATH.
#
# BIN is the directory of kvredis, kvctl, kvserver and kvmirror [default: target/debug].
# STREAMS=1 adds the job queues taskiq and Symfony Messenger to `slow`. `.ci/run redis-streams` installs their PHP.
set -euo pipefail
cd "$(dirname "$0")/../.."

work=$PWD/target/redis
tests=tools/kvredis/tests
SYNOD_KVCTL=$(cd "${BIN:-target/debug}" && pwd)/kvctl
export SYNOD_KVCTL PATH=$PATH:$work/valkey/bin:$work/selene/bin NODE_PATH=$work/node_modules
export PIP_DISABLE_PIP_VERSION_CHECK=1 PYTHONPYCACHEPREFIX=$work/bytecode RUFF_NO_CACHE=true
# This cache starts empty. Unless Python may fill it, each start compiles the standard library again.
unset PYTHONDONTWRITEBYTECODE

packages=(grpcio==1.86.1 protobuf==7.37.1 pytest==9.2.0 ruff==0.14.0 mypy==1.18.2)
selection='not slow'
if [ "${1:-}" = slow ]; then
  shift
  selection=
  packages+=(redis==8.2.1 django==5.2.7 flask==3.1.3 flask-session==0.8.0 limits==5.8.0)
  packages+=(celery==5.7.0 kombu==5.7.0 rq==3.1.0)
  npm install --prefix "$work" --silent --no-audit --no-fund --ignore-scripts --save-exact ioredis@6.1.0 bullmq@6.9.0 \
    @biomejs/biome@2.6.11 typescript@7.1.2 @types/node@22.15.3
  (cd tests/console && "$NODE_PATH/.bin/biome" check "../../$tests/queues" ../../bench/redis_bullmq.cjs)
  # TypeScript ignores NODE_PATH, so it checks a copy beside the packages.
  cp bench/redis_bullmq.cjs "$work"
  (cd "$work" && node_modules/.bin/tsc --checkJs --strict --noEmit --skipLibCheck --module nodenext --types node redis_bullmq.cjs)
  if [ "${STREAMS:-}" = 1 ]; then
    packages+=(taskiq==0.13.0 taskiq-redis==1.2.4)
    php -l "$tests/queues/symfony_jobs.php"
  fi
fi

if ! command -v valkey-server >/dev/null || ! command -v redis-cli >/dev/null; then
  micromamba create -y -q -p "$work/valkey" -c conda-forge valkey-server=9.1.0
fi
if ! command -v selene >/dev/null; then micromamba create -y -q -p "$work/selene" -c conda-forge selene=0.29.0; fi
python=$work/venv/bin/python
if [ "$("$python" -VV 2>/dev/null)" != "$(python3 -VV)" ]; then python3 -m venv --clear "$work/venv"; fi
"$python" -m pip install --quiet --no-compile "${packages[@]}"

(
  cd "$tests"
  selene --no-summary ../src/scripts/prelude.lua
  "$python" -m ruff check --config pyproject.toml . ../../../bench/redis_*.py
  "$python" -m ruff format --check --config pyproject.toml . ../../../bench/redis_*.py
)
MYPYPATH=clients/python/src:clients/python/tests "$python" -m mypy --strict --follow-imports silent \
  --config-file clients/python/pyproject.toml --cache-dir "$work/mypy" bench/redis_*.py "$tests"/{resp,servers}.py
"$python" -m pytest -q "$tests" -m "$selection" "$@"
