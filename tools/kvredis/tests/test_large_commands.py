"""Commands above the limits of a usual transaction stay atomic, and don't read the values that they delete or count."""

from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from threading import Event

import pytest

from resp import Refusal
from servers import start_gateway

pytestmark = pytest.mark.slow

MIB = 1 << 20
DELETE_EACH = "local n = 0 for _, key in ipairs(KEYS) do n = n + redis.call('del', key) end return n"
DELETE_UNDECLARED = "local n = 0 for key = 0, ARGV[1] - 1 do n = n + redis.call('del', key) end return n"


def mset(keys, value):
    return ("MSET", *chain.from_iterable((key, value) for key in keys))


def test_readers_on_another_gateway_see_all_of_a_command_or_nothing(client, remote):
    keys, done = range(6000), Event()

    def write():
        try:
            for number in range(4):
                assert client(*mset(keys, number)) == "OK"
                assert client.multi(*(("INCR", key) for key in keys)) == [number + 1] * len(keys)
                assert client("EVAL", DELETE_EACH, len(keys), *keys) == len(keys)
        finally:
            done.set()

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        while not done.is_set():
            assert len(set(remote("MGET", *keys))) == 1
            assert remote("EXISTS", *keys) in (0, len(keys))
        writer.result()


def test_a_pipeline_of_usual_commands_may_exceed_a_large_transaction(start_cluster, stack):
    cluster = start_cluster("--nodes", "1", "--shards", "8")
    client = stack.enter_context(start_gateway(cluster.endpoints, "--split-large-writes")).connect()
    for key in "abc":
        assert client("SETRANGE", key, 6 * MIB - 1, "x") == 6 * MIB
    assert client.pipeline("RENAME a d", "RENAME b e", "RENAME c f") == ["OK"] * 3
    assert client.pipeline("DEL d", "DEL e", "DEL f") == [1] * 3


def test_a_watch_of_many_keys_notices_one_change(client, remote):
    keys = range(5000)
    for changes, reply in [(True, ("*", None)), (False, ["OK"])]:
        assert client("WATCH", *keys) == "OK"
        if changes:
            remote("SET 4999 x")
        assert client.multi("SET winner 1") == reply


def test_a_multi_of_many_scripts_commits_together(client, remote):
    add_job = "redis.call('hset', KEYS[1], 'data', 1) return redis.call('lpush', 'waiting', KEYS[1])"
    assert client.multi(*(("EVAL", add_job, 1, f"job:{number}") for number in range(6000))) == list(range(1, 6001))
    assert remote.pipeline("LLEN waiting", "DBSIZE") == [6000, 6001]


@pytest.mark.parametrize("present", [range(0), range(0, 3000, 2), range(3000)], ids=["none", "some", "all"])
def test_undeclared_keys_are_fetched_together(gateway, client, present):
    client(*mset([*present, "other"], "x"))
    before = gateway.metric("rounds_total")
    assert client("EVAL", DELETE_UNDECLARED, 0, 3000) == len(present)
    # The first round only finds the keys, unless they are absent.
    assert gateway.metric("rounds_total") - before == (2 if present else 1)
    assert client("DBSIZE") == 1


@pytest.mark.parametrize("verb", ["EVAL", "EVAL_RO"])
def test_a_script_follows_a_chain_of_undeclared_keys(client, verb):
    client("MSET", *chain.from_iterable((key, key + 1) for key in range(500)))
    follow = "local key = 0 for _ = 1, ARGV[1] do key = redis.call('get', key) + 0 end return key"
    assert client(verb, follow, 0, 500) == 500
    assert client(verb, follow, 0, 501) == Refusal("ERR", "arithmetic")


def fill(client, count):
    for key in range(count):
        assert client("SETRANGE", key, MIB - 1, "x") == MIB


def test_values_above_the_memory_are_counted_and_deleted(start):
    client, keys = start(memory="64MiB").connect(), range(70)
    fill(client, len(keys))
    assert client("MGET", *keys) == Refusal("OOM", "--memory")
    assert client("EXISTS", *keys) == len(keys)
    assert client.multi(*(("EXPIRE", key, 9999) for key in keys), ("TOUCH", *keys)) == [1] * len(keys) + [len(keys)]
    # The first script needs a value that it has only counted before.
    assert client("EVAL", "redis.call('exists', unpack(KEYS)) return #redis.call('get', 69)", len(keys), *keys) == MIB
    assert client("EVAL", DELETE_UNDECLARED, 0, 35) == 35
    assert client("DEL", *keys) == 35


def test_one_transaction_reads_sixty_megabytes(client):
    fill(client, 60)
    assert client.multi("INCR reads", ("MGET", *range(60))) == [1, [bytes(MIB - 1) + b"x"] * 60]
    assert client("DEL", *range(60)) == 60


def test_strings_above_a_large_transaction_are_split_only_on_request(client, start):
    keys, value = range(17), bytes(MIB)
    assert client(*mset(keys, value)) == Refusal("ERR", "--split-large-writes")
    assert client("DBSIZE") == 0
    assert client(*mset(keys[:15], value)) == "OK"
    splitting = start("--split-large-writes").connect()
    writes = [("SET", key, value + b"2", "EX", 9999) for key in keys]
    assert splitting.multi("INCR count", *writes) == [1, *["OK"] * len(keys)]
    assert client("MGET", "count", *keys) == [b"1", *[value + b"2"] * len(keys)]
    assert all(client("TTL", key) > 0 for key in keys)
    # These depend on the earlier values.
    assert splitting.multi(*(("APPEND", key, "3") for key in keys)) == Refusal("ERR", "16 MiB")
    assert client("DEL", *keys) == len(keys)
