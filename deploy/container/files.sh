#!/usr/bin/env bash
# Collects the files of the image on a Debian system: the programs, the libraries that they load, and the licenses.
set -euo pipefail
umask 022
programs=$1 image=$2
mkdir -p "$image/state/synod"
install -d -m 1777 "$image/system/tmp"
install -D --strip -t "$image/system/usr/bin" "$programs"/{kvserver,kvctl,kvmon,kvmirror,kvredis}
install -D -m 644 -t "$image/system/usr/share/doc/synod" LICENSE-*
ldd "$image"/system/usr/bin/* | grep -oP '/\S+(?= \(0x)' | sort -u | xargs cp -L --parents -t "$image/system"
cp -L --parents -t "$image/system" /usr/share/doc/{libc6,libgcc-s1}/copyright /usr/share/common-licenses/{GPL-3,LGPL-2.1}
