"""Caches through changes, resyncs and outages."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from support import TIMEOUT_S, Fault, Relay, program, until

import synod
from synod import Client, aio
from synod._watch import Reader
from synod.generated import synod_pb2 as pb
from synod.testing import Cluster


def look(cache: Any) -> dict[bytes, bytes] | synod.Error:
    try:
        return {entry.key: entry.value for entry in cache.entries()}
    except synod.Error as error:
        return error


def test_each_waiter_learns_of_a_change(other: Client, key: bytes) -> None:
    with other.cache(key) as cache, ThreadPoolExecutor(1) as thread:
        assert not thread.submit(cache.changed, 0).result()
        other.put(key, "")
        assert cache.changed(TIMEOUT_S)
        assert thread.submit(cache.changed, 0).result()


def test_a_cache_is_loaded_and_follows_changes(db: Any, other: Client, key: bytes) -> None:
    for number in range(20):
        other.put_json(key + b"%d" % number, [number])
    with db.cache(key) as cache:
        assert cache.entries() == list(other.scan(key))
        assert (cache.get(key + b"1"), cache.get_json(key + b"2"), cache.get(key + b"absent")) == (b"[1]", [2], None)
        with pytest.raises(ValueError, match="outside"):
            cache.get("1")
        assert not cache.changed(0.01)
        other.put(key + b"1", "new")
        assert cache.changed(TIMEOUT_S) and not cache.changed(0)
        with pytest.raises(synod.Error, match="DECODE"):
            cache.get_json(key + b"1")
        other.delete(key + b"1")
        other.expire(key + b"2", 0.001)
        until(lambda: len(cache.entries()) == 18)
        assert cache.changed(0)


def test_a_resync_replaces_the_whole_map_at_its_end(
    db: Any, other: Client, two_groups: Cluster, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    follow, deliver = Reader._follow, Reader._deliver
    is_at_end, may_end = threading.Event(), threading.Event()

    def follow_without_cursor(reader: Reader, *arguments: Any) -> None:
        reader._request.cursor = b""
        follow(reader, *arguments)

    def hold_the_end(reader: Reader, page: Any) -> None:
        if any(event.kind == pb.SYNCED for event in page.events):
            until(lambda: not reader._pages)
            is_at_end.set()
            may_end.wait(TIMEOUT_S)
        deliver(reader, page)

    other.put(key + b"old", "1")
    with db.cache(key) as cache:
        two_groups.cut_off(db)
        other.txn(synod.Txn().delete(key + b"old").put(key + b"new", "2"))
        monkeypatch.setattr(Reader, "_follow", follow_without_cursor)
        monkeypatch.setattr(Reader, "_deliver", hold_the_end)
        two_groups.heal()
        assert is_at_end.wait(TIMEOUT_S)
        assert look(cache) == {key + b"old": b"1"} and not cache.changed(0)
        may_end.set()
        assert cache.changed(TIMEOUT_S)
        assert look(cache) == {key + b"new": b"2"}


def test_a_short_interruption_causes_no_error_or_reload(
    db: Any, other: Client, two_groups: Cluster, key: bytes
) -> None:
    with db.cache(key) as cache:
        loaded = cache._follower.read()
        two_groups.cut_off(db)
        other.put(key, "1")
        two_groups.heal()
        assert cache.changed(TIMEOUT_S) and cache.get(key) == b"1"
        assert cache._follower.read() is loaded


def test_reads_fail_during_an_outage_and_work_after_it(db: Any, other: Client, two_groups: Cluster, key: bytes) -> None:
    other.put(key + b"old", "1")
    with db.cache(key) as cache:
        db._caller.timeout = 0.1
        two_groups.cut_off(db)
        assert cache.changed(TIMEOUT_S)
        for read in (cache.get, cache.get_json, lambda _: cache.entries()):
            with pytest.raises(synod.UnavailableError):
                read(key + b"old")
        # A loop that catches the error doesn't spin.
        assert not cache.changed(0.3)
        other.txn(synod.Txn().delete(key + b"old").put(key + b"new", "2"))
        db._caller.timeout = TIMEOUT_S
        two_groups.heal()
        assert cache.changed(TIMEOUT_S)
        assert look(cache) == {key + b"new": b"2"}


@pytest.mark.slow
@pytest.mark.synod(nodes=2, groups=2, replicas=1, shards=8)
def test_a_cache_shows_nothing_while_one_of_its_groups_is_down(synod_cluster: Cluster, connect_either: Any) -> None:
    writer = synod_cluster.client(timeout=TIMEOUT_S)
    content = {b"%d" % number: b"1" for number in range(30)}
    for key in content:
        writer.put(key, "1")

    def has_failed_beside_changes() -> bool:
        with pytest.raises(synod.BatchError):
            writer.batch(rewrite, timeout=0.5)
        return isinstance(look(running), synod.UnavailableError)

    rewrite = synod.Batch()
    for key in content:
        rewrite.put(key, "1")
    with connect_either(synod_cluster.endpoints, timeout=TIMEOUT_S) as db, db.cache("") as running:
        # A node ends the watch after five seconds, so the outage spans several nodes' attempts.
        db._caller.timeout = 3
        synod_cluster.crash(2)
        until(has_failed_beside_changes)
        with pytest.raises(synod.UnavailableError):
            db.cache("")
        db._caller.timeout = TIMEOUT_S
        with ThreadPoolExecutor() as pool:
            starting = pool.submit(lambda: look(db.cache("")))
            synod_cluster.restart(2)
            assert starting.result() == content
        until(lambda: not isinstance(look(running), synod.Error))
        assert look(running) == content


def test_a_cache_that_cannot_load_raises(
    connect_either: Any, relayed_db: Any, db_relay: Relay, dead_address: str
) -> None:
    with connect_either(dead_address, timeout=0.1) as db, pytest.raises(synod.UnavailableError):
        db.cache("")
    db_relay.broken["Watch"] = Fault(code="NOT_ALLOWED")
    with pytest.raises(synod.AccessError):
        relayed_db.cache("")


@pytest.mark.parametrize("closes_client", [False, True])
def test_a_close_ends_reads_and_waits(db: Any, key: bytes, closes_client: bool) -> None:
    cache = db.cache(key)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(cache.changed)
        (db if closes_client else cache).close()
        assert isinstance(look(cache), synod.ClosedError)
        assert isinstance(waiting.exception(TIMEOUT_S), synod.ClosedError)


def test_forgotten_and_cancelled_caches_leave_no_threads(client: Client, shared: Cluster, key: bytes) -> None:
    async def use() -> None:
        loading = asyncio.create_task(tasks.cache(key))
        await asyncio.sleep(0)
        loading.cancel()
        async with tasks.cache(key) as cache:
            assert cache.get(key) is None

    tasks = aio.Client(shared.endpoints, timeout=TIMEOUT_S)
    threads = set(threading.enumerate())
    client.cache(key)
    asyncio.run(use())
    until(lambda: set(threading.enumerate()) <= threads)


def test_a_forked_child_reads_no_cache(shared: Cluster, key: bytes) -> None:
    code = f"""
        cache = client.cache({key!r})
        if os.fork() == 0:
            try:
                cache.entries()
            except synod.ClosedError as error:
                print(error.code)
            os._exit(0)
        os.wait()
        print(cache.entries())
    """
    with program(shared.endpoints, code) as process:
        assert process.communicate(timeout=TIMEOUT_S)[0] == "FORKED\n[]\n"
