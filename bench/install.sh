#!/usr/bin/env bash
# Downloads the stores to compare with Synod into a directory, without starting them: Debian's packages of
# etcd, and of ZooKeeper with its dependencies. ZooKeeper also
# needs a Java runtime. If there is none, it is installed (as root or with sudo). Running the script again
# only does the missing steps.
#
# usage: bench/install.sh [DIRECTORY, default target/peers]
set -euo pipefail
cd "$(dirname "$0")/.."

mkdir -p "${1:-target/peers}"
DIR=$(cd "${1:-target/peers}" && pwd)
readonly DIR ETCD=3.5.16-4
as_root() {
  if [ "$(id -u)" = 0 ]; then env DEBIAN_FRONTEND=noninteractive "$@"; else sudo DEBIAN_FRONTEND=noninteractive "$@"; fi
}
has() { command -v "$1" >/dev/null; }

work=$(mktemp -d "$DIR/fetch.XXXXXX")
trap 'rm -rf "$work"' EXIT

if [ ! -x "$DIR/etcd/etcdctl" ]; then
  # Debian 12 has only etcd 3.4, whose reads and transactions are much slower. The package of Debian 13 runs there, too.
  pool=$(cd "$work" && apt-get download --print-uris etcd-server | cut -d "'" -f 2)
  pool=${pool/#http:/https:}
  for package in etcd-server etcd-client; do
    curl -fsSL -o "$work/etcd.package" "${pool%/*}/${package}_${ETCD}_$(dpkg --print-architecture).deb"
    dpkg-deb -x "$work/etcd.package" "$work/etcd"
  done
  install -D -t "$DIR/etcd" "$work"/etcd/usr/bin/{etcd,etcdctl}
fi
"$DIR/etcd/etcd" --version | head -n 1

if [ ! -f "$DIR/zookeeper/classpath" ]; then
  has java || { as_root apt-get -q update && as_root apt-get -q install -y --no-install-recommends default-jre-headless; }
  # Only unpacks the packages. Installing them would start a service.
  (cd "$work" && apt-get -q -o APT::Sandbox::User=root download libzookeeper-java libslf4j-java libnetty-java \
    libdropwizard-metrics-java libsnappy-java libcommons-cli-java libjackson2-core-java libjackson2-databind-java \
    libjackson2-annotations-java >/dev/null)
  for package in "$work"/*.deb; do dpkg-deb -x "$package" "$DIR/zookeeper"; done
  java=$DIR/zookeeper/usr/share/java
  # Uses no logger, because logging would only cost time.
  printf '%s:' "$java"/{zookeeper,zookeeper-jute,slf4j-api,slf4j-nop,metrics-core,snappy-java,commons-cli}.jar \
    "$java"/jackson-{core,databind,annotations}.jar "$java"/netty-{all,buffer,codec,common,handler,resolver}.jar \
    "$java"/netty-transport{,-native-epoll,-native-unix-common}.jar >"$DIR/zookeeper/classpath"
fi
find "$DIR/zookeeper/usr/share/java" -name 'zookeeper-[0-9]*.jar' -printf '%f\n'
