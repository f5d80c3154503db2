"""Calls that outlast the reply's timeout."""

import subprocess

import pytest

from mirrors import KVMIRROR, Mirror
from resp import Refusal
from servers import start_gateway
from support import until

pytestmark = pytest.mark.slow


def test_a_gateway_that_only_reads_notices_a_restore(start_cluster, stack, tmp_path):
    old = start_cluster("--nodes", "1", "--shards", "8")
    old.kvctl("put", "redis/0/a", "saved")
    old.kvctl("backup", "create", str(tmp_path / "backup"))
    old.kvctl("put", "redis/0/a", "lost")
    new = start_cluster("--nodes", "1", "--restore", str(tmp_path / "backup"))
    new.kill(1)
    gateway = stack.enter_context(start_gateway(old.endpoints + new.endpoints, reply_timeout="1s", timeout="3s"))
    until(lambda: gateway.connect()("GET a") == b"lost")
    old.kill(1)
    new.restart(1)
    until(lambda: reads(gateway, b"saved"))


def test_a_subscriber_notices_the_restore_of_a_mirrored_cluster(start_cluster, stack, tmp_path):
    source, target = (start_cluster("--nodes", "1", "--shards", "4") for _ in range(2))
    source.kvctl("backup", "create", str(tmp_path / "backup"))
    new = start_cluster("--nodes", "1", "--restore", str(tmp_path / "backup"))
    new.kill(1)
    mirror = Mirror(tmp_path / "mirror.toml", source.endpoints, target.endpoints)
    mirror.file.write_text(f"timeout = '1m'\nsource.endpoints = {mirror.source}\ntarget.endpoints = {mirror.target}\n")
    stack.callback(stack.enter_context(subprocess.Popen([KVMIRROR, "run", mirror.file])).kill)
    until(mirror.has_copy)
    mirror.switch_over("target")
    source.kill(1)
    gateway = stack.enter_context(start_gateway(target.endpoints + new.endpoints, reply_timeout="1s", timeout="3s"))
    until(lambda: reads(gateway, None))
    subscriber = gateway.connect()
    until(lambda: subscriber("SUBSCRIBE news") == [b"subscribe", b"news", 1])
    target.kill(1)
    new.restart(1)
    assert subscriber.ends()


def test_a_later_login_does_not_return_to_the_old_primary(start_cluster, stack, tmp_path):
    source, target = (start_cluster("--nodes", "1", "--shards", "4") for _ in range(2))
    mirror = Mirror(tmp_path / "mirror.toml", source.endpoints, target.endpoints)
    mirror.file.write_text(f"timeout = '1m'\nsource.endpoints = {mirror.source}\ntarget.endpoints = {mirror.target}\n")
    with subprocess.Popen([KVMIRROR, "run", mirror.file]) as process:
        try:
            until(mirror.has_copy)
        finally:
            process.kill()
    source.kill(1)
    mirror.fail_over()
    gateway = stack.enter_context(start_gateway(mirror.source + mirror.target, user_root="app=redis"))
    assert gateway.connect()("SET a new") == "OK"
    target.kill(1)
    source.restart(1)
    assert gateway.connect()("AUTH app first") == Refusal("TRYAGAIN", "old primary")
    target.restart(1)
    until(lambda: gateway.connect()("AUTH app second") == "OK")


def reads(gateway, value):
    try:
        return gateway.connect()("GET a") == value
    except ConnectionError:
        return False


def test_a_flush_waits_for_the_rate_of_its_tenant(shared, root, start, client):
    client.multi(*(("SET", key, "x") for key in range(120)))
    shared.kvctl("tenant", "set", "slow", "--prefix", f"{root}/", "--write-rate", "10", "--wait-timeout", "2m")
    assert start(reply_timeout="5s", timeout="5s").connect()("FLUSHDB") == "OK"
    assert client("DBSIZE") == 0
