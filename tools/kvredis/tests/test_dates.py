"""Keys expire at their dates, although their times to live pause in an outage and in a backup."""

import time

import pytest

from servers import start_gateway
from support import until

pytestmark = pytest.mark.slow

SIZE = ("--nodes", "1", "--shards", "4")


def write_keys(client, seconds):
    """Returns the date of all keys but `later`."""
    date = int(time.time()) + seconds
    large = ("RPUSH", "list", *[bytes(1000)] * 20)
    client.multi(f"SET token 1 EXAT {date}", f"SET odd}} 1 EXAT {date}", large, f"EXPIREAT list {date}")
    assert client("SET later 1 EX 9000") == "OK"
    return date


def check_keys(client):
    assert client.pipeline("GET token", "GET odd}", "LLEN list", "KEYS *") == [None, None, 0, [b"later"]]
    assert client.pipeline("INCR token", "TTL token") == [1, -1]


def test_an_outage_prolongs_no_key(start_cluster, stack):
    cluster = start_cluster(*SIZE)
    gateway = stack.enter_context(start_gateway(cluster.endpoints))
    date = write_keys(gateway.connect(), 10)
    cluster.kill(1)
    until(lambda: time.time() > date + 1)
    cluster.restart(1)
    check_keys(gateway.connect())


def test_a_restore_revives_no_key(start_cluster, stack, tmp_path):
    old = start_cluster(*SIZE)
    client = stack.enter_context(start_gateway(old.endpoints)).connect()
    date = write_keys(client, 15)
    later = client("PEXPIRETIME later")
    backup = str(tmp_path / "backup")
    old.kvctl("backup", "create", backup)
    until(lambda: time.time() > date + 1)

    new = start_cluster("--nodes", "1", "--restore", backup)
    restored = stack.enter_context(start_gateway(new.endpoints)).connect()
    check_keys(restored)
    assert restored("PEXPIRETIME later") == later

    old.kvctl("backup", "restore", backup, "--prefix", "redis/0/")
    check_keys(client)
