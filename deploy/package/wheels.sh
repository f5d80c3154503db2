#!/usr/bin/env bash
# Writes the wheels of the Python client and of the programs. `cargo x package` runs it in the repository.
set -euo pipefail
umask 022
version=$1 programs=$2 out=$3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/out" "$out"

export PIP_DISABLE_PIP_VERSION_CHECK=1 PATH=$work/tools/bin:$PATH
if ! { python3 -m venv "$work/tools" && "$work/tools/bin/pip" install -q --no-compile auditwheel==6.8.2 wheel==0.48.0; }; then
  echo "the wheels need Python with venv, and access to PyPI" >&2
  exit 5
fi
pip wheel -q --no-deps --wheel-dir "$work/out" ./clients/python

# Python writes 1.0.0-rc1 as 1.0.0rc1.
name=synod_programs-${version/-/}
data=$work/wheel/$name.data info=$work/wheel/$name.dist-info
# pip installs these files into bin, with no Python wrapper around them.
bash deploy/package/programs.sh "$version" "$programs" "$data/scripts"
install -D -m 644 -t "$data/data/share/synod" crates/wire/proto/synod.proto
install -D -m 644 -t "$info/licenses" LICENSE-*
python3 deploy/package/notices.py >"$info/licenses/THIRD-PARTY-NOTICES"
cat >"$info/METADATA" <<END
Metadata-Version: 2.4
Name: synod-programs
Version: ${version/-/}
Summary: The programs of Synod, a replicated, sharded key-value store
License-Expression: MIT OR Apache-2.0
License-File: LICENSE-APACHE
License-File: LICENSE-MIT
License-File: THIRD-PARTY-NOTICES
END
printf 'Wheel-Version: 1.0\nGenerator: synod\nRoot-Is-Purelib: false\nTag: py3-none-linux_%s\n' "$(uname -m)" >"$info/WHEEL"
wheel pack --dest-dir "$work/out" "$work/wheel" >/dev/null

# auditwheel derives the oldest system from the symbols that the programs need from glibc and libstdc++.
report=$(auditwheel show "$work/out/$name"-*.whl | tr '\n' ' ')
[[ $report =~ platform\ tag:\ \"([a-z0-9_]+)\" ]] || { echo "auditwheel names no platform: $report" >&2; exit 1; }
wheel tags --remove --platform-tag "${BASH_REMATCH[1]}" "$work/out/$name"-*.whl >/dev/null

# An earlier wheel may have another tag, and pip would refuse the two together.
rm -f "$out/$name"-*.whl
cp "$work"/out/* "$out"
ls -1 "$work/out"
