#!/usr/bin/env bash
# Writes the archive, the Debian package, the chart, the wheels and their checksums. `cargo x package` runs it in the
# repository.
set -euo pipefail
umask 022
version=$1 programs=$2 out=$3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/out" "$out"

name=synod-$version-linux-$(uname -m)
bash deploy/package/programs.sh "$version" "$programs" "$work/$name/bin"
# Takes only these parts of deploy/ansible, because an operator may keep an inventory and keys there.
monitoring=(prometheus alertmanager grafana/dashboards)
cp -RL --parents --no-preserve=mode LICENSE-* CHANGELOG.md deploy/{systemd,ansible/{site.yml,roles}} \
  "${monitoring[@]/#/deploy/}" "$work/$name"
python3 deploy/package/notices.py >"$work/$name/THIRD-PARTY-NOTICES"
{ git describe --always --dirty --abbrev=12 --exclude '*' 2>/dev/null || echo unknown; } >"$work/$name/COMMIT"
tar -C "$work" --sort=name --owner=0 --group=0 -czf "$work/out/$name.tar.gz" "$name"

root=$work/debian/synod
install -D -t "$root/usr/bin" "$work/$name"/bin/*
install -D -t "$root/DEBIAN" deploy/package/{postinst,prerm,postrm}
install -D -m 644 -t "$root/lib/systemd/system" deploy/systemd/*.service
needrestart=/etc/needrestart/conf.d/synod.conf
install -D -m 644 deploy/systemd/needrestart.conf "$root$needrestart"
echo "$needrestart" >"$root/DEBIAN/conffiles"
install -D -m 644 -t "$root/usr/share/doc/synod" CHANGELOG.md "$work/$name"/{COMMIT,THIRD-PARTY-NOTICES}
cat LICENSE-* >"$root/usr/share/doc/synod/copyright"
mkdir -p "$root"/{etc,usr/share}/synod
(cd "$work/$name/deploy" && cp -R --parents "${monitoring[@]}" "$root/usr/share/synod")
# dpkg-shlibdeps requires this file, but needs nothing from it.
touch "$work/debian/control"
libraries=$(cd "$work" && dpkg-shlibdeps -O "$root"/usr/bin/*)
# Debian sorts 1.0.0~rc1 before 1.0.0, but 1.0.0-rc1 after it.
cat >"$root/DEBIAN/control" <<END
Package: synod
Version: ${version/-/\~}
Architecture: $(dpkg --print-architecture)
Maintainer: Synod maintainers
Installed-Size: $(du -sk "$root" | cut -f1)
Depends: ${libraries#*=}, passwd, procps
Section: database
Priority: optional
Description: sharded Multi-Paxos key-value store
 Contains the server kvserver, the client kvctl, the monitor kvmon, and
 the tools that mirror a cluster and serve Redis clients.
END
dpkg-deb --root-owner-group -Zgzip -z6 --build "$root" "$work/out" >/dev/null

cp -RL deploy/helm/synod "$work/chart"
helm package "$work/chart" --version "$version" --app-version "$version" --destination "$work/out" >/dev/null

# A machine without Python's venv or PyPI still gets the other files.
bash deploy/package/wheels.sh "$version" "$programs" "$work/out" >/dev/null || [ $? = 5 ]
rm -f "$out/synod_programs-${version/-/}"-*.whl

cd "$work/out"
cp -- * "$out"
sha256sum -- * | tee "$out/synod-$version.sha256"
