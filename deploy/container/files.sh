#!/usr/bin/env bash
# Collects the files of the image on a Debian system: the programs, the libraries that they load, the system's
# certificate authorities, and the licenses.
set -euo pipefail
umask 022
programs=$1 image=$2
install -d -m 700 "$image/state/synod"
install -d -m 1777 "$image/system/tmp"
install -D --strip -t "$image/system/usr/bin" "$programs"/{kvserver,kvctl,kvmon,kvmirror,kvredis}
install -D -m 644 -t "$image/system/usr/share/doc/synod" LICENSE-*
python3 deploy/package/notices.py >"$image/system/usr/share/doc/synod/THIRD-PARTY-NOTICES"
ldd "$image"/system/usr/bin/* | grep -oP '/\S+(?= \(0x)' | sort -u | xargs cp -L --parents -t "$image/system"
cp -L --parents -t "$image/system" /etc/ssl/certs/ca-certificates.crt \
  /usr/share/doc/{libc6,libgcc-s1,libstdc++6,ca-certificates}/copyright /usr/share/common-licenses/{GPL-3,LGPL-2.1,MPL-2.0}
