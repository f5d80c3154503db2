#!/usr/bin/env bash
# Runs the linters and type checkers of the shell scripts, the workflows, Lua, Python and JavaScript. Needs venv,
# micromamba, and `npm ci` in tests/console.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/scripts/tools.sh

work=$PWD/target/linters
hash actionlint shellcheck selene 2>/dev/null || ensure_conda "$work/conda" actionlint shellcheck selene=0.29.0
ensure_venv "$work/venv" ruff==0.14.0 mypy==1.18.2 grpcio==1.86.1 protobuf==7.37.1 pytest==9.2.0 gevent==26.9.0 \
  types-grpcio==1.85.0.20261028 types-protobuf==7.37.0.20261223 grafana-foundation-sdk==0.0.21
retry npm install --prefix "$work" --silent --no-audit --no-fund --ignore-scripts --save-exact \
  ioredis@6.1.0 bullmq@6.9.0 @types/node@22.15.3
retry npm ci --prefix tools/exercise/web --silent --no-audit --no-fund --ignore-scripts
export PATH=$work/venv/bin:$work/conda/bin:$PWD/tests/console/node_modules/.bin:$PATH
export RUFF_NO_CACHE=true MYPY_CACHE_DIR=$work/mypy

lint_python() {
  ruff check "$@"
  ruff format --check "$@"
}

actionlint
shellcheck --external-sources --check-sourced --severity=warning .ci/run
shellcheck --external-sources --severity=warning tests/scripts/*.sh bench/*.sh deploy/*/*.sh \
  deploy/package/{postinst,postrm,prerm}

(
  cd tools/kvredis/tests
  selene --no-summary ../src/scripts/prelude.lua
  lint_python --config pyproject.toml . ../../../bench/{redis_*,sharded,soak}.py
)
(
  cd clients/python
  lint_python
  mypy --strict
)
lint_python --line-length 120 deploy/{grafana,package} tests/{deployment,monitoring} model/proof
lint_python --line-length 120 --target-version py39 exercises/python
ruff check --line-length 120 tests/scripts/python bench/{calls,commands}.py
MYPYPATH=clients/python/src:clients/python/tests mypy --strict --follow-imports silent \
  --config-file clients/python/pyproject.toml bench/{redis_*,sharded,soak}.py tools/kvredis/tests/{resp,servers}.py
mypy --strict --python-version 3.9 exercises/python
mypy --disallow-untyped-defs deploy/grafana
mypy --strict deploy/package
# Z3 has no type annotations.
mypy --strict --ignore-missing-imports model/proof
mypy --disallow-untyped-defs --ignore-missing-imports --no-site-packages --follow-imports=skip tests/scripts/python bench/{calls,commands}.py

npm run --prefix tests/console check
npm run --prefix tools/lab/browser-tests check
(cd tests/console && biome check ../../{exercises,tools/kvredis/tests/queues,bench/redis_bullmq.cjs})
tsc -p exercises/javascript
# TypeScript ignores NODE_PATH, so it checks a copy beside the packages.
cp bench/redis_bullmq.cjs "$work"
(cd "$work" && tsc --checkJs --strict --noEmit --skipLibCheck --module nodenext --types node redis_bullmq.cjs)
