"""Scans, counts and the deletion of a prefix, with both clients."""

import asyncio
import gc
import itertools
from collections.abc import Iterable
from contextlib import closing
from typing import Any

import grpc
import pytest
from support import TIMEOUT_S, Fault, Relay, program, until

import synod
from synod import Batch, Client, Entry, Outcome, Txn
from synod.generated import synod_pb2 as pb
from synod.testing import Cluster

# No test changes these keys. Each of two groups returns at most 1,000 in a page.
LONG = b"long/"
LONG_KEYS = [LONG + b"%04d" % number for number in range(2500)]


def fill(client: Client, keys: list[bytes]) -> None:
    for first in range(0, len(keys), 4000):
        txn = Txn()
        for key in keys[first : first + 4000]:
            txn.put(key, "old")
        client.txn(txn)


def list_keys(entries: Iterable[Entry]) -> list[bytes]:
    return [entry.key for entry in entries]


@pytest.fixture(scope="module", autouse=True)
def long_range(two_groups: Cluster) -> None:
    with Client(two_groups.endpoints, timeout=TIMEOUT_S) as client:
        fill(client, LONG_KEYS)


@pytest.mark.parametrize("paged", [False, True])
def test_bounds_order_and_limits_combine(db: Any, other: Client, key: bytes, paged: bool) -> None:
    a, b, c, d = keys = [key + name for name in (b"a", b"b", b"c", b"d")]
    fill(other, [*keys, key[:-1] + b"0"])
    cases: list[tuple[dict[str, Any], list[bytes]]] = [
        ({}, keys),
        ({"start": b, "end": d}, [b, c]),
        ({"start": "\0", "end": b"\xff"}, keys),
        ({"start": d, "end": b}, []),
        ({"end": ""}, []),
        ({"after": b}, [c, d]),
        ({"after": a, "start": c}, [c, d]),
        ({"reverse": True}, [d, c, b, a]),
        ({"reverse": True, "after": a, "end": d}, [c, b]),
        ({"reverse": True, "start": b, "end": d}, [c, b]),
        ({"reverse": True, "limit": 1}, [d]),
        ({"limit": 0}, []),
        ({"limit": 2**70}, keys),
    ]
    for options, expected in cases:
        assert list_keys(db.scan(key, paged=paged, **options)) == expected, options
        if options.keys() <= {"start", "end"}:
            assert db.count(key, paged=paged, **options) == len(expected), options


@pytest.mark.parametrize("paged", [False, True])
def test_a_long_scan_continues_in_both_directions(db: Any, paged: bool) -> None:
    assert list_keys(db.scan(LONG, paged=paged)) == LONG_KEYS
    assert list_keys(db.scan(LONG, end=LONG_KEYS[-1], reverse=True, limit=2400, paged=paged)) == LONG_KEYS[-2:98:-1]
    assert db.count(LONG, paged=paged) == len(LONG_KEYS)


@pytest.mark.parametrize("paged", [False, True])
def test_a_scan_passes_the_empty_key(other: Client, paged: bool) -> None:
    # The value of the empty key fills its group's page.
    keys = [b"", b"\0", b"\1"]
    other.put(b"", bytes(2 << 20))
    fill(other, keys[1:])
    try:
        assert list_keys(other.scan(end=b"\2", paged=paged)) == keys
        assert list_keys(other.scan(end=b"\2", reverse=True, paged=paged)) == keys[::-1]
        assert list_keys(other.scan(limit=1, keys_only=True, paged=paged)) == [b""]
    finally:
        for key in keys:
            other.delete(key)


def test_a_long_scan_keeps_its_moment(db: Any, other: Client, key: bytes) -> None:
    keys = [key + b"%04d" % number for number in range(2100)]
    large = bytes(5 << 20)
    fill(other, keys)
    other.put(keys[-1], large)
    entries = db.scan(key)
    first = next(entries)
    other.txn(Txn().put(keys[-1], "new").put(keys[-2], "new").delete(keys[-3]).put(key + b"added", "new"))
    found = {entry.key: entry.value for entry in itertools.chain([first], entries)}
    assert found.pop(keys[-1]) == large
    assert found == dict.fromkeys(keys[:-1], b"old")


def lose_snapshot(relay: Relay, client: Any) -> None:
    """Releases the snapshot of a scan behind its back, and expects the scan to fail."""
    pages: list[pb.ScanResponse] = []
    relay.change_page = pages.append
    entries = client.scan(LONG)
    next(entries)
    release: Any = relay.channel.unary_unary("/synod.v1.Kv/ReleaseScan")
    scan: Any = relay.channel.unary_unary("/synod.v1.Kv/Scan")

    def is_gone() -> bool:
        release(pb.ReleaseScanRequest(snapshot=pages[0].snapshot).SerializeToString())
        try:
            scan(pb.ScanRequest(prefix=LONG, count=True, snapshot=pages[0].snapshot).SerializeToString())
        except grpc.RpcError as error:
            return error.code() is grpc.StatusCode.FAILED_PRECONDITION
        return False

    until(is_gone)
    with pytest.raises(synod.SnapshotGoneError, match="SNAPSHOT_GONE"):
        list(entries)


def test_a_lost_snapshot_ends_the_scan(db_relay: Relay, relayed_db: Any) -> None:
    lose_snapshot(db_relay, relayed_db)


@pytest.mark.slow
@pytest.mark.synod(nodes=3, groups=2, shards=8)
def test_followers_confirm_that_a_snapshot_is_lost(synod_cluster: Cluster) -> None:
    with closing(Relay(synod_cluster.endpoints[0])) as relay, Client(relay.address, timeout=TIMEOUT_S) as client:
        fill(client, LONG_KEYS)
        lose_snapshot(relay, client)


def test_a_slow_consumer_renews_its_snapshot(db_relay: Relay, relayed_db: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    time = [0.0]
    monkeypatch.setattr("synod._scan.now", lambda: time[0])
    pages: list[pb.ScanResponse] = []
    db_relay.change_page = pages.append
    entries = relayed_db.scan(LONG)
    found = [next(entries)]
    for pause, has_call in [(14, False), (1, True), (14, False), (1, True)]:
        before = len(pages)
        time[0] += pause
        found.append(next(entries))
        assert (len(pages) > before) == has_call
    assert pages[-1] == pb.ScanResponse(done=True, isolation=pb.WHOLE_SCAN, snapshot=pages[-1].snapshot)
    assert pages[-1].snapshot
    assert list_keys([*found, *entries]) == LONG_KEYS


@pytest.mark.parametrize("end", ["last entry", "limit", "close", "collection", "client"])
def test_a_snapshot_is_released(db_relay: Relay, relayed_db: Any, end: str) -> None:
    entries = relayed_db.scan(LONG, limit=2400 if end == "limit" else None)
    next(entries)
    assert not db_relay.count("ReleaseScan")
    if end == "close":
        entries.close()
    elif end == "collection":
        del entries
        gc.collect()
    elif end == "client":
        relayed_db.close()
    else:
        list(entries)
    until(lambda: db_relay.count("ReleaseScan"))


def test_closing_a_scan_waits_for_no_node(db_relay: Relay) -> None:
    db_relay.broken["ReleaseScan"] = Fault(hangs=True)
    with Client(db_relay.address, timeout=TIMEOUT_S) as client:
        entries = client.scan(LONG)
        next(entries)
        entries.close()
        until(lambda: db_relay.count("ReleaseScan"))
        assert client._caller.transport.snapshots
        db_relay.broken.clear()


def test_a_task_that_leaves_its_loop_releases_the_snapshot(db_relay: Relay) -> None:
    async def leave() -> None:
        async for _ in synod.aio.Client(db_relay.address, timeout=TIMEOUT_S).scan(LONG):
            break

    asyncio.run(leave())
    until(lambda: db_relay.count("ReleaseScan"))


def test_a_program_ends_quietly_with_unfinished_scans(two_groups: Cluster) -> None:
    with program(
        two_groups.endpoints, "kept = client.scan('long/'); next(kept); next(client.scan('long/'))"
    ) as process:
        assert process.communicate(timeout=TIMEOUT_S) == ("", "")
        assert process.returncode == 0


def test_an_old_node_serves_only_paged_scans_of_a_prefix(db_relay: Relay, relayed_db: Any) -> None:
    db_relay.change_page = lambda page: page.ClearField("isolation")
    assert list_keys(relayed_db.scan(LONG, after=LONG_KEYS[0], paged=True)) == LONG_KEYS[1:]
    assert list(relayed_db.scan("absent/", consistency="stale")) == []
    for options in [{}, {"start": "a"}, {"end": ""}, {"reverse": True}]:
        with pytest.raises(synod.PreconditionError, match=r"OLD_RELEASE.*paged=True"):
            list(relayed_db.scan(LONG, limit=1, paged=bool(options), **options))
    with pytest.raises(synod.PreconditionError, match="OLD_RELEASE"):
        relayed_db.count(LONG, paged=True)


def test_paged_and_stale_scans_need_no_snapshot(db_relay: Relay, relayed_db: Any) -> None:
    pages: list[pb.ScanResponse] = []
    db_relay.change_page = pages.append
    list(relayed_db.scan(LONG, paged=True))
    list(relayed_db.scan(LONG, consistency="stale"))
    assert {(page.isolation, page.snapshot) for page in pages} == {(pb.EACH_GROUP, b"")}


def test_a_prefix_is_deleted_whatever_its_size(other: Client, key: bytes) -> None:
    fill(other, [key + b"a/%d" % number for number in range(1100)])
    other.batch(Batch().put(key + b"a/1", bytes(5 << 20)).put(key + b"a/10", bytes(5 << 20)).put(key + b"b", "stays"))
    assert other.delete_prefix(key + b"a/") == 1100
    assert list_keys(other.scan(key)) == [key + b"b"]


def test_only_a_prefix_that_is_not_empty_is_deleted(db: Any, key: bytes) -> None:
    db.put(key, "v")
    assert [db.delete_prefix(key), db.delete_prefix(key)] == [1, 0]
    with pytest.raises(ValueError, match="empty prefix"):
        db.delete_prefix("")


def test_a_partly_deleted_prefix_has_an_unknown_outcome(db_relay: Relay, other: Client, key: bytes) -> None:
    fill(other, [key + b"%d" % number for number in range(1001)])
    refusal = Fault(grpc.StatusCode.INVALID_ARGUMENT, "INVALID")

    def refuse_next_page(_: pb.ScanResponse) -> None:
        db_relay.broken["Scan"] = refusal

    db_relay.change_page = refuse_next_page
    with Client(db_relay.address, timeout=TIMEOUT_S) as client, pytest.raises(synod.InvalidError) as raised:
        client.delete_prefix(key)
    assert raised.value.outcome is Outcome.UNKNOWN
    assert other.count(key) == 1


def test_transactions_that_only_read_have_no_session(db_relay: Relay, key: bytes) -> None:
    with Client(db_relay.address, timeout=TIMEOUT_S) as client:
        assert client.mget(key, key + b"a") == [None, None]
        assert not client.txn(Txn().when_present(key).get(key).otherwise().get(key))
    assert {pb.TxnRequest.FromString(request).HasField("session") for request in db_relay.writes} == {False}
