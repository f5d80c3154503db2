# shellcheck shell=bash
# Installs tools into folders of their own. The file `.complete` is written last, and names the packages. So an
# installation is repeated if it was interrupted, if its packages change, or if a build cache has kept only its folders.

# Retries a command, because network errors are often temporary.
retry() {
  local try
  for try in 1 2 3; do
    if "$@"; then return; fi
    sleep $((try * 5))
  done
  "$@"
}

is_installed() {
  [ "$(cat "$1/.complete" 2>/dev/null)" = "$2" ]
}

# Creates a virtual environment of Python in the folder $1, with the packages that follow. PYTHON names the interpreter.
ensure_venv() {
  local python=${PYTHON:-python3} contents
  contents="$("$python" -VV) $*"
  if is_installed "$1" "$contents"; then return; fi
  "$python" -m venv --clear "$1"
  retry "$1/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile "${@:2}"
  echo "$contents" >"$1/.complete"
}

# Installs packages of conda-forge into the folder $1.
ensure_conda() {
  if is_installed "$1" "$*"; then return; fi
  if ! hash micromamba 2>/dev/null; then
    echo "micromamba is needed to install ${*:2}" >&2
    return 1
  fi
  rm -rf "$1"
  retry micromamba create -y -q -p "$1" -c conda-forge "${@:2}"
  echo "$*" >"$1/.complete"
}
