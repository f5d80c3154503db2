"""Collections that exceed a transaction, garbage under steady traffic, and a full cluster."""

import os
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, count
from shlex import quote

import pytest

from resp import Error, Refusal
from servers import start_gateway
from support import TIMEOUT_S, until
from synod import Client

pytestmark = pytest.mark.slow

MARKER = b"\xffsynod\x00\xfe"
PROMOTE = """local due = redis.call('zrange', KEYS[1], 0, ARGV[1], 'byscore')
    redis.call('zremrangebyscore', KEYS[1], 0, ARGV[1])
    for _, job in ipairs(due) do redis.call('rpush', KEYS[2], job) end
    return #due"""


@pytest.fixture
def count_pages(shared, root):
    with Client(shared.endpoints, timeout=TIMEOUT_S) as store:
        yield lambda: sum(MARKER in pair.key for pair in store.scan(f"{root}/", keys_only=True))


def add_all(client, name, members):
    """Scores them by their positions."""
    pairs = list(enumerate(members))
    for first in range(0, len(pairs), 500):
        client("ZADD", name, *chain.from_iterable(pairs[first : first + 500]))


def test_a_script_moves_ten_megabytes_to_a_list_that_has_pages(client, remote, count_pages):
    jobs = [b"%05d" % number + b"x" * 1000 for number in range(10_100)]
    client("RPUSH", "ready", *jobs[:100])
    add_all(client, "delayed", jobs[100:])
    assert client("EVAL", PROMOTE, 2, "delayed", "ready", 10_000) == 10_000
    assert remote.pipeline("LPOP ready", "RPUSH ready last", "EXISTS delayed") == [jobs[0], 10_100, 0]
    assert remote("LRANGE ready 0 -1") == [*jobs[1:], b"last"]
    assert client("FLUSHALL") == "OK"
    until(lambda: count_pages() == 0)


def test_a_large_hash_is_renamed_with_its_deadline(client, remote):
    fields = [(b"%05d" % number, b"v" * 1400) for number in range(10_000)]
    for first in range(0, len(fields), 2000):
        client("HSET", "next", *chain.from_iterable(fields[first : first + 2000]))
    assert client.pipeline("EXPIRE next 99999", "SET live old", "RENAME next live") == [1, "OK", "OK"]
    assert remote.pipeline("HSET live 00000 new", "DBSIZE") == [0, 1] and remote("TTL live") > 0
    assert remote("HGETALL live") == [b"00000", b"new", *chain.from_iterable(fields[1:])]


def test_a_cleanup_of_scattered_members_leaves_no_garbage(client, remote, count_pages):
    members = [b"%05d" % (number * 7919 % 40_000) + b"x" * 200 for number in range(40_000)]
    add_all(client, "seen", members)
    before = count_pages()
    assert client("ZREMRANGEBYSCORE seen 0 (20000") == 20_000
    assert remote("ZRANGE seen 0 -1") == members[20_000:]
    assert remote("ZMSCORE", "seen", *members[::1000]) == [None] * 20 + [b"%d000" % score for score in range(20, 40)]
    until(lambda: count_pages() < before)


@pytest.fixture
def small(start_cluster, stack, monkeypatch, tmp_path):
    """A gateway that sweeps only on demand, in front of a small cluster."""
    # A cluster of the tests ignores the settings in the environment.
    kvctl = tmp_path / "kvctl"
    kvctl.write_text(f'#!/bin/sh\nKVSERVER_LIMITS__STATE=8MiB exec {quote(os.environ["SYNOD_KVCTL"])} "$@"\n')
    kvctl.chmod(0o700)
    monkeypatch.setenv("SYNOD_KVCTL", str(kvctl))
    cluster = start_cluster("--nodes", "1", "--shards", "8")
    gateway = stack.enter_context(start_gateway(cluster.endpoints, sweep_interval="1h"))
    client = gateway.connect()
    until(lambda: b"maxmemory:8388608\r" in client("INFO memory"))
    return gateway


def test_finished_jobs_free_their_space(small):
    def work(worker):
        client = small.connect()
        for job in range(300):
            name = f"job:{worker}:{job}"
            assert (client("HSET", name, "data", bytes(5000), "attempts", 1), client("DEL", name)) == (2, 1)

    # They write three times the limit.
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(work, range(16)))


def test_a_full_cluster_accepts_writes_right_after_deletes(small):
    client, subscriber = small.connect(), small.connect()
    client("SADD", "set", *range(2000))
    for size in (100_000, 1000, 10):
        refusal = next(
            reply for reply in (client("RPUSH", "jobs", bytes(size)) for _ in count()) if isinstance(reply, Error)
        )
        assert refusal == Refusal("OOM")
    next(number for number in count() if client("SET", number, "") != "OK")
    assert subscriber("SUBSCRIBE news") == [b"subscribe", b"news", 1]
    assert client("PUBLISH news full") == 1 and subscriber.read() == [b"message", b"news", b"full"]
    assert client.pipeline("SREM set 7", "RPOP jobs") == [1, bytes(10)]
    assert client("DEL jobs") == 1
    assert client("SET", "large", bytes(4 << 20)) == "OK"
