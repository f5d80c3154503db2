#!/usr/bin/env bash
# Copies the programs that a directory has, without their symbols. Fails if one has another version.
set -euo pipefail
version=$1 programs=$2 out=$3
mkdir -p "$out"
for program in kvserver kvctl kvmon kvmirror kvredis; do
  if [ ! -e "$programs/$program" ]; then continue; fi
  found=$("$programs/$program" --version)
  [ "$found" = "$program $version" ] || { echo "$programs has $found; build version $version" >&2; exit 1; }
  strip -o "$out/$program" "$programs/$program"
  chmod 755 "$out/$program"
done
