"""Tests the Debian package with dpkg, and the image with the commands of the Compose file."""

import json
from pathlib import Path
from urllib.request import urlopen

from support import PACKAGES, ROOT, VERSION, needrestart_may_restart, run, wait, write_and_read

NODE = """node = 1
data_dir = "/var/lib/synod"
nodes = [{ id = 1, client = "127.0.0.1:7101", peer = "127.0.0.1:7201", http = "127.0.0.1:7301" }]"""
MONITOR = "KVCTL_ENDPOINTS=127.0.0.1:7101\nSYNOD_MONITOR_ZONE=a\nSYNOD_MONITOR_LISTEN=127.0.0.1:7401"
MIRROR = """metrics = "127.0.0.1:7501"
source.endpoints = ["127.0.0.1:7101"]
target.endpoints = ["127.0.0.1:8101"]"""


def test_the_checksums_cover_all_files():
    assert run("sha256sum", "--check", f"synod-{VERSION}.sha256", cwd=PACKAGES).count(": OK") == 5


def test_the_package_serves_and_neither_restarts_a_node_nor_deletes_its_data(new_host):
    host = new_host()
    install = [*host, "dpkg", "--install", *PACKAGES.glob("*.deb")]
    run(*install)
    assert run(*host, "bash", "-c", "systemd-analyze verify kv{server,mon,mirror,redis}.service 2>&1") == ""
    run(*host, "tee", "/etc/synod/node.toml", input=NODE)
    run(*host, "tee", "/etc/synod/kvmon.env", input=MONITOR)
    run(*host, "sh", "-ec", "systemctl start kvserver; systemctl start kvmon")
    write_and_read(*host, "kvctl")
    run(*host, "tee", "/etc/synod/kvredis.env", input='FLAGS="--listen 127.0.0.1:6390 --root shop"')
    run(*host, "systemctl", "start", "kvredis")
    wait(lambda: run(*host, "bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/6390; echo SET a 1 >&3; head -n1 <&3") == "+OK")
    assert run(*host, "kvctl", "get", "shop/0/a") == "1"
    wait(lambda: b"synod_probe_total" in urlopen("http://127.0.0.1:7401/metrics", timeout=60).read())

    run(*host, "systemctl", "is-enabled", "kvmirror", fails=True)
    run(*host, "tee", "/etc/synod/mirror.toml", input=MIRROR)
    run(*host, "systemctl", "start", "kvmirror")
    wait(lambda: b"synod_mirror_active" in urlopen("http://127.0.0.1:7501/metrics", timeout=60).read())

    process = Path("/proc", run(*host, "cat", "/run/kvserver.pid"))
    assert "still runs the previous program" in run(*install)
    assert "won't start" not in run("sh", "-c", '"$@" 2>&1', "-", *install)
    assert process.exists()
    run(*host, "dpkg", "--purge", "synod")
    assert not process.exists()
    run(*host, "systemctl", "is-active", "kvmirror", fails=True)
    run(*install)
    run(*host, "systemctl", "is-active", "kvserver", fails=True)
    run(*host, "systemctl", "start", "kvserver")
    assert wait(lambda: run(*host, "kvctl", "get", "greeting")) == "hello"


def test_the_package_reports_a_configuration_that_its_program_refuses(new_host):
    host = new_host()
    run(*host, "install", "-Dm644", "/dev/stdin", "/etc/synod/node.toml", input=NODE.replace("127.0.0.", "192.0.2."))
    output = run(*host, "sh", "-c", 'dpkg --install "$0" 2>&1', *PACKAGES.glob("*.deb"))
    assert 'tls.peers = "off"' in output and "won't start" in output
    variables = "KVSERVER_TLS__PEERS=off\nKVSERVER_TLS__CLIENTS='off'\n# Trusted.\nKVSERVER_TLS__HTTP = \"off\""
    run(*host, "tee", "/etc/synod/kvserver.env", input=variables)
    assert "won't start" not in run(*host, "sh", "-c", 'dpkg --install "$0" 2>&1', *PACKAGES.glob("*.deb"))


def test_the_package_uses_an_existing_group_and_restrains_needrestart(new_host):
    host = new_host()
    run(*host, "groupadd", "synod")
    run(*host, "dpkg", "--install", *PACKAGES.glob("*.deb"))
    assert run(*host, "id", "--group", "--name", "synod") == "synod"
    assert needrestart_may_restart(host) == ["kvmon.service"]


def test_the_image_runs_the_compose_services_without_root_or_a_shell(image, container, start, new_host):
    programs = {path.name for path in image.glob("rootfs/**/*bin/*")}
    assert programs == {"kvserver", "kvctl", "kvmon", "kvmirror", "kvredis"}
    assert (image / "rootfs/var/lib/synod").stat().st_mode & 0o777 == 0o700
    compose = run("docker-compose", "--file", ROOT / "deploy/compose/compose.yml", "config", "--format=json")
    services = json.loads(compose)["services"]
    hosts = "".join(f"127.0.1.{number} {name}\n" for number, name in enumerate(services, 1))
    mounts, processes = {}, []
    for name, service in services.items():
        assert all(port["host_ip"] == "127.0.0.1" for port in service.get("ports", []))
        mounts[name] = {it["target"]: Path(it["source"]) for it in service.get("volumes", []) if it["type"] == "bind"}
        assert all(source.exists() for source in mounts[name].values())
        if "build" in service:
            files = {target: source.read_text() for target, source in mounts[name].items()}
            inside = container(name, {"/etc/hosts": hosts, **files}, service["environment"])
            processes.append(start(*inside, *service["command"]))
    write_and_read(*inside, "kvctl")
    wait(lambda: run(*inside, "kvmon", "check"))
    assert all(service["tmpfs"] == ["/tmp"] for service in services.values() if service.get("read_only"))
    run(*inside, "kvctl", "backup", "create", "/tmp/backup")
    run(*inside, "kvctl", "del", "greeting")
    restore = [*inside, "kvctl", "backup", "restore", "-", "--prefix=greeting"]
    run("sh", "-c", 'cat "$0" | "$@"', inside[-1] / "tmp/backup", *restore)
    assert run(*inside, "kvctl", "get", "greeting") == "hello"
    assert run(*inside, "kvmirror", "--version") == f"kvmirror {VERSION}"
    assert run(*inside, "kvredis", "--version") == f"kvredis {VERSION}"
    assert [Path(f"/proc/{process.pid}").stat().st_uid for process in processes] == [65532] * 4

    host = new_host()
    run(*host, "tee", "/etc/hosts", input=hosts)
    run(*host, "mkdir", "-p", "/etc/prometheus")
    for target, source in mounts["prometheus"].items():
        run(*host, "cp", "-RT", source, target)
    prometheus = run("which", "prometheus")
    start(*host, prometheus, "--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/run/prometheus")
    api = "http://127.0.0.1:9090/api/v1"
    wait(lambda: json.load(urlopen(f"{api}/query?query=sum(up)==4", timeout=60))["data"]["result"])
    assert json.load(urlopen(f"{api}/rules", timeout=60))["data"]["groups"]
