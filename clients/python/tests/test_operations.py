"""Operations and transactions on a healthy cluster."""

import math
import os
import pickle
from datetime import timedelta
from typing import Any

import pytest
from support import TIMEOUT_S, next_event, until

import synod
from synod import Client, Entry, EventKind, Outcome, Txn
from synod.testing import Cluster


def test_text_bytes_empty_and_absent_values_are_kept_apart(client: Client, key: bytes) -> None:
    assert client.get(key) is None
    version = client.put(key.decode(), "")
    assert client.get(key) == b""
    assert client.get_entry(key) == (key, b"", version)
    assert [client.append(key, "é"), client.append(key, b"\0\xff")] == [2, 4]
    assert client.get(key) == b"\xc3\xa9\0\xff"
    assert [client.delete(key), client.delete(key)] == [True, False]
    assert [client.incr(key), client.incr(key, -5)] == [1, -4]


@pytest.mark.parametrize("ttl", [None, 3600])
def test_cas_writes_only_over_the_expected_value(client: Client, key: bytes, ttl: int | None) -> None:
    steps = [("", "a"), (None, ""), (None, "b"), ("", "c"), ("x", "d")]
    assert [client.cas(key, old, new, ttl=ttl) for old, new in steps] == [False, True, False, True, False]
    assert client.get(key) == b"c"
    assert (client.ttl(key) == math.inf) == (ttl is None)


def test_keys_expire_or_become_permanent(client: Client, key: bytes) -> None:
    client.put(key, "v", ttl=3600)
    assert client.ttl(key) == pytest.approx(3600, abs=600)
    assert client.expire(key, None)
    assert client.ttl(key) == math.inf
    assert client.expire(key, 0.0001)
    until(lambda: client.ttl(key) is None)
    assert not client.expire(key, 1)


def test_a_transaction_runs_one_branch(client: Client, key: bytes) -> None:
    a, b, c = key + b"a", key + b"b", key + b"c"
    version = client.put(a, "9")
    txn = Txn().when_present(a).when_absent(b).when_number(a, "<", 30).when_value(a, ">", "30").when_version(a, "!=", 0)
    txn.get(a).get(b).incr(a).put(b, "x").append(b, "y").copy(c, source=a).otherwise().delete(b).expire(c, 3600)
    assert client.txn(txn) == synod.TxnResult(True, [Entry(a, b"9", version), None, 10, 1, 2, True])
    assert (client.get(c), client.ttl(c)) == (b"9", math.inf)
    again = client.txn(txn)
    assert not again and again.results == [True]
    assert client.ttl(c) != math.inf


def test_a_failed_transaction_names_its_operation_even_after_pickling(client: Client, key: bytes) -> None:
    with pytest.raises(synod.PreconditionError) as raised:
        client.txn(Txn().put(key, "text").incr(key))
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.code, error.outcome, error.operation) == ("NOT_A_NUMBER", Outcome.EXECUTED, 1)
    assert client.get(key) is None


def test_a_scan_crosses_pages(client: Client, key: bytes) -> None:
    keys = [key + b"%04d" % number for number in range(1100)]
    for start in range(0, len(keys), 100):
        txn = Txn()
        for name in keys[start : start + 100]:
            txn.put(name, "v")
        client.txn(txn)
    assert [entry[:2] for entry in client.scan(key)] == [(name, b"v") for name in keys]
    assert [entry[:2] for entry in client.scan(key, after=keys[-2], keys_only=True)] == [(keys[-1], b"")]


def test_large_values_arrive_whole(client: Client, key: bytes) -> None:
    old, new = os.urandom(8 << 20), os.urandom(7 << 20)
    client.put(key, old)
    assert client.get(key) == old
    with client.watch(key, previous=True) as watch:
        entry = Entry(key, new, client.put(key, new))
        assert next_event(watch) == synod.Event(EventKind.PUT, *entry, old)
    assert list(client.scan(key)) == client.txn(Txn().get(key)).results == [entry]
    client.delete(key)


@pytest.mark.parametrize("mib", [9, 17, 18])
def test_a_value_above_the_limit_is_refused(client: Client, key: bytes, mib: int) -> None:
    with pytest.raises(synod.LimitError) as raised:
        client.put(key, bytes(mib << 20))
    assert raised.value.code == "TOO_LARGE"


@pytest.mark.parametrize("endpoints", ["", [], "127.0.0.1", "http://127.0.0.1:1", "127.0.0.1:70000"])
def test_bad_endpoints_are_refused(endpoints: Any) -> None:
    with pytest.raises(ValueError, match="HOST:PORT"):
        Client(endpoints)


def test_bad_arguments_write_nothing(client: Client, shared: Cluster, key: bytes) -> None:
    value: Any
    for value in (None, 3):
        with pytest.raises(TypeError, match="str or bytes"):
            client.put(key, value)
    for seconds in (0, -1, math.nan, math.inf):
        with pytest.raises(ValueError, match="ttl"):
            client.put(key, "v", ttl=seconds)
        with pytest.raises(ValueError, match="ttl"):
            client.lock(key, ttl=seconds)
        with pytest.raises(ValueError, match="timeout"):
            Client(shared.endpoints, timeout=seconds)
    assert client.get(key) is None


def test_mget_reads_several_keys(client: Client, key: bytes) -> None:
    client.put(key, "a")
    assert client.mget([key, key + b"absent", key]) == client.mget(key, key + b"absent", key) == [b"a", None, b"a"]
    assert (client.mget(key), client.mget([])) == ([b"a"], [])


def test_many_keys_are_read_from_all_groups(client: Client, key: bytes) -> None:
    keys = [key + b"%d" % number for number in range(300)]
    txn = Txn()
    for name in keys[1:]:
        txn.put(name, name)
    client.txn(txn)
    read = client.read_keys(keys)
    assert [state and state.value for state in read.states] == client.mget(keys) == [None, *keys[1:]]
    assert not read.is_atomic and client.read_keys([key, key]).is_atomic
    assert client.read_keys([]).states == []
    with pytest.raises(synod.LimitError):
        client.read_keys([key] * 4097)


def test_a_deadline_is_compared_and_kept(client: Client, key: bytes) -> None:
    version = client.put(key, "a", ttl=86400)
    [state] = client.read_keys(key).states
    assert state and state.version == version and state.ttl == pytest.approx(86400, abs=600)
    assert client.txn(Txn().when_deadline(key, state.deadline).put(key, "b").keep_deadline(key))
    assert not client.txn(Txn().when_deadline(key, None).otherwise().put(key, "c").keep_deadline(key))
    assert client.txn(Txn().when_deadline(key, state.deadline).put(key, "d"))
    assert client.txn(Txn().when_deadline(key, None))


def test_a_scan_ends_at_its_limit(client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._scan._PAGE_ENTRIES_MAX", 2)
    keys = [key + bytes([letter]) for letter in b"abcde"]
    for name in keys:
        client.put(name, "")
    for limit in (0, 1, 3, 9):
        assert [entry.key for entry in client.scan(key, limit=limit)] == keys[:limit]
        assert [entry.key for entry in client.scan(key, limit=limit, paged=True)] == keys[:limit]
    with pytest.raises(ValueError, match="limit"):
        list(client.scan(key, limit=-1))


def test_every_time_may_be_a_timedelta(shared: Cluster, key: bytes) -> None:
    day, zero = timedelta(days=1), timedelta(0)
    with Client(shared.endpoints, timeout=timedelta(seconds=TIMEOUT_S)) as client:
        client.put(key, "a", ttl=day)
        assert client.ttl(key) == pytest.approx(86400, abs=600)
        assert client.cas(key, "a", "b", ttl=day) and client.expire(key, day)
        with client.lock(key + b"lock", ttl=day, wait=zero) as lock, client.watch(key + b"quiet") as watch:
            assert (lock.wait_lost(zero), watch.poll(zero)) == (False, None)
        with pytest.raises(TypeError, match="ttl is a number of seconds or a timedelta, not str"):
            client.put(key, "a", ttl="10s")  # type: ignore[arg-type]


def test_transactions_and_results_can_be_pickled_but_no_client(client: Client, key: bytes) -> None:
    txn = pickle.loads(pickle.dumps(Txn().when_present(key).otherwise().put(key, "a")))
    result = client.txn(txn.get(key))
    assert pickle.loads(pickle.dumps(result)) == result
    assert (result.held, len(result.results), client.get(key)) == (False, 2, b"a")
    with pytest.raises(TypeError, match="create a Client in each process"):
        pickle.dumps(client)
