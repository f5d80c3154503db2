"""Runs site.yml, as shipped in the archive, against hosts that are mount namespaces."""

import json
import os
import re
import shlex
import signal
import sys
from pathlib import Path

import pytest
from support import BIN, PACKAGES, VERSION, needrestart_may_restart, run, wait, write_and_read

KVCTL = [BIN / "kvctl", "--endpoints=127.0.2.1:7101,127.0.2.2:7101,127.0.2.3:7101"]
(ARCHIVE,) = PACKAGES.glob("*.tar.gz")
# Increments a key until the file `stop` exists, and fails at the first error.
LOAD = 'while [ ! -e stop ]; do "$@" incr counter >> acknowledged; sleep 0.05; done'


class Cluster:
    def __init__(self, folder, new_host):
        self.folder, self.new_host, self.hosts, self.nodes = folder, new_host, {}, {}
        self.settings = {"synod_version": VERSION, "synod_archive_dir": str(PACKAGES), "ansible_become": False}
        run("tar", "-xf", ARCHIVE, "--strip-components=1", cwd=folder)
        for node in (2, 3, 1):
            self.add(node)

    def add(self, node, **variables):
        self.hosts[node] = self.new_host()
        python = self.folder / f"python{node}"
        python.write_text(f'#!/bin/sh\nexec {shlex.join([*self.hosts[node], sys.executable])} "$@"\n')
        python.chmod(0o755)
        variables.update(synod_node_id=node, synod_address=f"127.0.2.{node}", synod_zone=f"z{node}")
        self.nodes[f"n{node}"] = {"ansible_python_interpreter": str(python), **variables}

    def play(self, *arguments, fails=False, **settings):
        groups = {"synod_nodes": {"hosts": self.nodes}, "synod_monitors": {"hosts": {"n1": {}, "n2": {}}}}
        (self.folder / "hosts.json").write_text(json.dumps({"all": {"vars": self.settings | settings}, **groups}))
        command = ["env", "ANSIBLE_PIPELINING=1", "ansible-playbook", "-clocal", "-ihosts.json"]
        return run(*command, "deploy/ansible/site.yml", *arguments, fails=fails, cwd=self.folder, input="")

    def pids(self):
        pids = [int(run(*self.hosts[node], "cat", "/run/kvserver.pid")) for node in (1, 2, 3)]
        assert all(Path(f"/proc/{pid}").exists() for pid in pids)
        return pids

    def state(self):
        script = "cat /etc/synod/*; readlink /usr/local/bin/kvserver"
        return self.pids(), [run(*host, "sh", "-ec", script) for host in self.hosts.values()]


@pytest.fixture
def cluster(tmp_path, new_host):
    return Cluster(tmp_path, new_host)


def test_the_role_installs_repeats_refuses_and_adds_a_node(cluster):
    cluster.settings["synod_data_dir"] = '/var/lib/a "quoted" ü'
    run(*cluster.hosts[2], "groupadd", "synod")
    cluster.play("--check")
    cluster.play()
    assert needrestart_may_restart(cluster.hosts[2]) == ["kvmon.service"]
    write_and_read(*KVCTL)
    before = cluster.state()
    assert re.findall(r"changed=(\d+)", cluster.play()) == ["0"] * 3
    assert re.findall(r"changed=(\d+)", cluster.play("--limit=n3")) == ["0"]

    # Only the last host has a mistake. The valid change must not reach the others either.
    change = {"synod_config": {"limits": {"batch": "2MiB"}}}
    cluster.nodes["n1"]["synod_config"] = {"limits": {"bach": "2MiB"}}
    assert "limits.bach: unknown key" in cluster.play(fails=True, **change)
    del cluster.nodes["n1"]["synod_config"]
    cluster.play("--check", **change)
    assert cluster.state() == before

    cluster.add(4, synod_joins=True)
    cluster.play()
    assert cluster.pids() == before[0]
    wait(lambda: [it["up"] for it in json.loads(run(*KVCTL, "-ojson", "node", "list"))["nodes"]] == [True] * 4)


def test_the_role_opens_no_port_beyond_loopback_unless_the_inventory_says_so(cluster):
    run("ip", "address", "replace", "192.0.2.254/24", "dev", "lo")
    for node in cluster.nodes.values():
        node["synod_address"] = f"192.0.2.{node['synod_node_id']}"
    assert "set synod_public_monitors to true" in cluster.play(fails=True)
    refusal = cluster.play(fails=True, synod_public_monitors=True)
    assert all(f"tls.{port} = " in refusal for port in ("peers", "clients", "http"))
    assert "Change synod_config" in refusal
    assert [run(*host, "ls", "/etc/synod") for host in cluster.hosts.values()] == [""] * 3

    # YAML reads an unquoted off as false.
    cluster.play(synod_config={"tls": {"peers": "off", "clients": False, "http": False}})
    write_and_read(BIN / "kvctl", "--endpoints=192.0.2.1:7101")


def test_the_role_doesnt_cut_off_the_peers_or_clients_of_a_running_node(cluster):
    cluster.play()
    before = cluster.state()
    for modes, advice in [
        ({"peers": "accept"}, "can join the cluster, and read and write all data"),
        ({"peers": "require", "clients": "accept", "http": "accept"}, "First set synod_config.tls.peers"),
        ({"peers": "accept", "http": "accept"}, "First set synod_config.tls.clients"),
    ]:
        assert advice in cluster.play(fails=True, synod_config={"tls": {"cert": "node.pem", **modes}})
    assert cluster.state() == before


def test_one_play_starts_a_sharded_cluster(cluster):
    for node in range(4, 10):
        cluster.add(node)
    cluster.settings.update(synod_founders=3, synod_config={"groups": 3})
    cluster.play()

    def is_spread():
        master, *groups = json.loads(run(*KVCTL, "-ojson", "member", "list"))["groups"]
        voters = sorted(node for group in groups for node in group["voters"])
        return len(master["voters"]) == 3 and voters == list(range(1, 10))

    wait(is_spread)
    write_and_read(*KVCTL)
    assert re.findall(r"changed=(\d+)", cluster.play()) == ["0"] * 9


def test_the_role_upgrades_under_load_but_never_risks_the_majority(cluster, start, tmp_path):
    # Without the previous release, today's programs stand in for it.
    run("install", "-Dt", tmp_path / "old/bin", *Path(os.getenv("PREVIOUS_BIN", tmp_path / "bin")).glob("kv*"))
    run("tar", "-cf", "old.tar", "old", cwd=tmp_path)
    stands_in = "PREVIOUS_BIN" not in os.environ
    cluster.play(synod_version="0.6.0", synod_archive=str(tmp_path / "old.tar"), synod_hold_upgrade=stands_in)
    before = cluster.state()
    paused = cluster.pids()[0]
    os.kill(paused, signal.SIGSTOP)
    try:
        assert "isn't safe to stop" in cluster.play(fails=True, synod_wait_seconds=20)
    finally:
        os.kill(paused, signal.SIGCONT)
    assert cluster.state() == before

    loads = [start("sh", "-ec", LOAD, "-", *KVCTL, cwd=tmp_path) for _ in range(2)]
    wait(lambda: (tmp_path / "acknowledged").read_text())
    cluster.play(synod_hold_upgrade=True)
    (tmp_path / "stop").touch()
    assert [load.wait(300) for load in loads] == [0, 0]
    counts = sorted(map(int, (tmp_path / "acknowledged").read_text().split()))
    assert counts == list(range(1, int(run(*KVCTL, "get", "counter")) + 1))
    print(len(counts), "increments during the upgrade")
    assert all(f"/{VERSION}-" in os.readlink(f"/proc/{pid}/exe") for pid in cluster.pids())
    assert run(*cluster.hosts[1], "kvmirror", "--version") == f"kvmirror {VERSION}"
    assert not any(node["drained"] for node in json.loads(run(*KVCTL, "-ojson", "node", "list"))["nodes"])
    assert f"version={VERSION} commit=" in run(*cluster.hosts[1], "cat", "/var/log/synod-deployments.log")
    upgrade = json.loads(run(*KVCTL, "-ojson", "upgrade", "status"))
    assert upgrade["can_go_back"] and [node["held"] for node in upgrade["nodes"]] == [True] * 3
    assert not json.loads(run(*KVCTL, "-ojson", "upgrade", "finish"))["held"]


def test_the_role_reloads_certificates_and_users(cluster, tmp_path):
    (tmp_path / "node.toml").write_text(run(BIN / "kvserver", "config", "default").replace('name = ""', 'name = "t"'))
    create = [*KVCTL, "certs", "create", "--config=node.toml", "--dir=.", *(f"--host=127.0.2.{n}" for n in (1, 2, 3))]
    run(*create, cwd=tmp_path)
    access = tmp_path / "access.toml"
    access.write_text('users.admin.roles = ["admin"]\n')
    files = {name: f"{tmp_path}/{name}" for name in ("ca.pem", "admin.pem", "admin.key", "access.toml")}
    files |= {f"node.{kind}": "{{ inventory_dir }}/n{{ synod_node_id }}." + kind for kind in ("pem", "key")}
    tls = {"cert": "node.pem", "key": "node.key", "ca": "ca.pem", "peers": "require", "http": "require"}
    admin = {"KVCTL_CACERT": "ca.pem", "KVCTL_CERT": "admin.pem", "KVCTL_KEY": "admin.key"}
    config = {"cluster_name": "t", "tls": tls, "auth": {"file": "access.toml"}}
    cluster.settings.update(synod_config=config, synod_files=files, synod_admin_env=admin, synod_monitor_env=admin)
    cluster.play()
    pids = cluster.pids()

    run(*create, "--renew", cwd=tmp_path)
    token = run(*KVCTL, "token", "create", tmp_path / "token")
    access.write_text(access.read_text() + f'users.new = {{ roles = ["admin"], tokens = ["{token}"] }}\n')
    monitor = run(*cluster.hosts[1], "cat", "/run/kvmon.pid")
    cluster.play()
    assert run(*cluster.hosts[1], "cat", "/run/kvmon.pid") == monitor, "kvmon reloads its certificates by itself"
    write_and_read(*KVCTL, "--cacert", tmp_path / "ca.pem", "--token-file", tmp_path / "token")

    # This file is valid, but a running node refuses the step from `require` to `off`.
    tls["peers"] = "off"
    assert "goes to off only from accept" in cluster.play(fails=True)
    assert ['"off"' in files for files in cluster.state()[1]] == [True, False, False]
    assert cluster.pids() == pids
