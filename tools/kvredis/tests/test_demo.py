"""The gateway of `kvctl demo --redis`, with the faults of clients."""

import json
import socket

import pytest

from resp import Connection, Refusal
from support import until
from synod.testing import Cluster

FLAGS = ("--nodes", "1", "--shards", "8", "--redis")


def connect(cluster):
    host, port = cluster.redis.split(":")
    return Connection(socket.create_connection((host, int(port))))


@pytest.fixture(scope="module")
def demo():
    with Cluster(None, *FLAGS, "--tls") as cluster:
        until(lambda: connect(cluster)("GET a") is None)
        yield cluster


@pytest.mark.parametrize(
    "commands",
    [
        ["LPOP jobs"],
        ["BLPOP jobs 0"],
        ["GET a", "MULTI", "LPOP jobs", "INCR b", "EXEC"],
        [["EVAL", "redis.call('lpop', 'jobs')", 0]],
        ["FLUSHALL"],
    ],
)
def test_a_write_runs_but_loses_its_reply(demo, commands):
    client = connect(demo)
    assert client("RPUSH jobs one") == 1
    demo.drop_replies(1)
    assert client.pipeline("LLEN jobs", "INCR jobs") == [1, Refusal("WRONGTYPE")]
    client.send(*commands)
    for _ in commands[:-1]:
        client.read()
    assert client.ends()
    assert connect(demo)("DEL jobs") == 0


def test_a_delayed_write_runs_after_its_client_has_left(demo):
    client = connect(demo)
    demo.delay_requests(0.5)
    client.send("INCR late")
    client.close()
    until(lambda: connect(demo)("GET late") == b"1")
    demo.heal()


def test_a_disconnect_breaks_only_the_earlier_connections(demo):
    idle, blocked, subscriber = (connect(demo) for _ in range(3))
    assert [client("PING") for client in (idle, blocked)] == ["PONG", "PONG"]
    blocked.send("BLPOP empty 0")
    subscriber("SUBSCRIBE news")
    demo.disconnect()
    later = connect(demo)
    assert [client.ends() for client in (idle, blocked, subscriber)] == [True, True, True]
    assert later("INCR later") == 1


def test_a_second_run_has_the_same_address_and_data_but_no_fault(tmp_path):
    with Cluster(tmp_path, *FLAGS) as first:
        until(lambda: connect(first)("SET a 1") == "OK")
        first.drop_replies(5)
    with Cluster(tmp_path, *FLAGS) as second:
        assert json.loads((tmp_path / "demo.json").read_text())["redis"] == first.redis
        until(lambda: connect(second)("GET a") == b"1")
        assert connect(second)("INCR a") == 2
