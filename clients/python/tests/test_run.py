"""Transactions as functions, with both clients."""

import asyncio
import gc
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest
from support import TIMEOUT_S, Fault, Relay

import synod
from synod import Client, Outcome, Transaction, Txn, aio
from synod.testing import Cluster

TTL_S = 4000


def once(change: Callable[[], object]) -> Callable[[], None]:
    """Returns a function that makes a change only at its first call."""
    changes = [change]

    def call() -> None:
        if changes:
            changes.pop()()

    return call


def test_transfers_keep_their_sum_for_every_reader(db: Any, other: Client, key: bytes) -> None:
    accounts = [key + b"%d" % number for number in range(8)]
    other.put(accounts[0], "800")

    def transfer(tx: Transaction) -> None:
        """An empty account has no key, so the set of keys changes too."""
        source = random.choice(tx.scan(key))
        amount = random.choice([int(source.value), (int(source.value) + 1) // 2])
        tx.incr(source.key, -amount)
        if tx.get(source.key) == b"0":
            tx.delete(source.key)
        tx.incr(random.choice(accounts), amount)

    def audit(tx: Transaction) -> None:
        low = sum(int(value or 0) for value in tx.mget(accounts[:4]))
        assert low + sum(int(entry.value) for entry in tx.scan(key, start=accounts[4])) == 800

    with ThreadPoolExecutor(2) as pool:
        transfers = [pool.submit(db.run, transfer) for _ in range(8)]
        while True:
            has_ended = all(it.done() for it in transfers)
            assert sum(int(entry.value) for entry in db.scan(key)) == 800
            assert sum(int(value or 0) for value in db.mget(accounts)) == 800
            db.run(audit)
            if has_ended:
                break
    for ended in transfers:
        ended.result()


def test_write_skew_is_prevented(db: Any, other: Client, key: bytes) -> None:
    ann, bob = key + b"ann", key + b"bob"
    other.txn(Txn().put(ann, "on call").put(bob, "on call"))
    bob_leaves = once(lambda: other.delete(bob))

    def leave(tx: Transaction) -> bool:
        if not all(tx.mget(ann, bob)):
            return False
        bob_leaves()
        tx.delete(ann)
        return True

    assert not db.run(leave)
    assert other.get(ann)


@pytest.mark.parametrize("change", ["added", "removed", "renamed", "written"])
def test_a_change_in_a_scanned_range_causes_a_rerun(db: Any, other: Client, key: bytes, change: str) -> None:
    seats = key + b"seats/"
    other.put(seats + b"a", "1")
    changes = {
        "added": Txn().put(seats + b"b", "2"),
        "removed": Txn().delete(seats + b"a"),
        "renamed": Txn().delete(seats + b"a").put(seats + b"b", "2"),
        "written": Txn().put(seats + b"a", "2"),
    }
    interfere = once(lambda: other.txn(changes[change]))

    def summarize(tx: Transaction) -> None:
        tx.put(key, b"".join(entry.value for entry in tx.scan(seats)))
        interfere()

    db.run(summarize)
    assert other.get(key) == b"".join(entry.value for entry in other.scan(seats))


@pytest.mark.parametrize(
    ("reverse", "added", "runs"), [(False, b"a", 2), (False, b"c", 1), (True, b"c", 1), (True, b"e", 2)]
)
def test_a_limited_scan_ignores_changes_beyond_its_last_entry(
    db: Any, other: Client, key: bytes, reverse: bool, added: bytes, runs: int
) -> None:
    other.txn(Txn().put(key + b"b", "").put(key + b"d", ""))
    interfere = once(lambda: other.put(key + added, ""))
    seen = []

    def pop(tx: Transaction) -> None:
        seen.extend(tx.scan(key, reverse=reverse, limit=1))
        tx.delete(seen[-1].key)
        interfere()

    db.run(pop)
    assert len(seen) == runs


def test_a_function_reads_its_own_writes(db: Any, other: Client, key: bytes) -> None:
    a, b, c, d, e = (key + name for name in (b"a", b"b", b"c", b"d", b"e"))
    other.txn(Txn().put(a, "1").put(b, "2").put(d, "4"))
    expected = [(b, b"12"), (c, b"new!"), (d, b"4"), (e, b"-1")]

    def change(tx: Transaction) -> None:
        tx.delete(a)
        tx.incr(b, 10)
        tx.put(c, "new")
        tx.append(c, "!")
        tx.incr(e, -1)
        assert [entry[:2] for entry in tx.scan(key, limit=1)] == expected[:1]
        assert [entry[:2] for entry in tx.scan(key, end=e, reverse=True, limit=2)] == expected[2:0:-1]
        assert tx.mget([a, b, c, e, b]) == [None, b"12", b"new!", b"-1", b"12"]
        assert [entry[:2] for entry in tx.scan(key)] == expected
        assert [entry.version > 0 for entry in tx.scan(key, after=b, end=e)] == [False, True]
        assert tx.scan(key, limit=0) == tx.scan(key, start=d, end=b) == []
        assert other.get(a) == b"1"

    db.run(change)
    assert [entry[:2] for entry in other.scan(key)] == expected


def test_a_function_sets_and_keeps_times_to_live(db: Any, other: Client, key: bytes) -> None:
    names = ["put", "expired", "kept", "persisted", "overwritten", "undone"]
    keys = {name: key + name.encode() for name in names}
    other.put(keys["expired"], "v")
    for name in ("kept", "persisted", "overwritten"):
        other.put(keys[name], "v", ttl=TTL_S)

    def change(tx: Transaction) -> None:
        tx.put(keys["put"], "w", ttl=TTL_S)
        tx.expire(keys["expired"], TTL_S)
        tx.put(keys["kept"], "w")
        tx.keep_ttl(keys["kept"])
        tx.persist(keys["persisted"])
        tx.put(keys["overwritten"], "w")
        tx.expire(keys["undone"], TTL_S)
        tx.put(keys["undone"], "w")

    db.run(change)
    assert [name for name in names if db.ttl(keys[name]) <= TTL_S] == ["put", "expired", "kept"]


@pytest.mark.parametrize("value", ["text", "", " 1", "1_0", "1\n", str(2**63 - 1), "0" * 21])
def test_an_own_increment_fails_like_that_of_a_node(other: Client, key: bytes, value: str) -> None:
    other.put(key, value)

    def increment(tx: Transaction) -> None:
        tx.incr(key)
        with pytest.raises(synod.PreconditionError, match="NOT_A_NUMBER"):
            tx.get(key)
        with pytest.raises(synod.PreconditionError, match="NOT_A_NUMBER"):
            tx.scan(key)

    with pytest.raises(synod.PreconditionError, match="NOT_A_NUMBER"):
        other.run(increment)


@pytest.mark.parametrize("reaction", ["pass on", "swallow", "replace"])
@pytest.mark.parametrize("read", ["get", "scan"])
def test_an_outdated_read_always_causes_a_rerun(db: Any, other: Client, key: bytes, read: str, reaction: str) -> None:
    a, b, result = key + b"a", key + b"b", key + b"result"
    interfere = once(lambda: other.txn(Txn().put(a, "1").put(b, "1")))

    def compare(tx: Transaction) -> str:
        first = tx.get(a)
        interfere()
        try:
            assert bool(getattr(tx, read)(b)) == bool(first)
        except synod.ConflictError as conflict:
            if reaction == "pass on":
                raise
            if reaction == "replace":
                raise KeyError from conflict
            return "swallowed"
        tx.append(result, "once")
        return "read"

    assert db.run(compare) == "read"
    assert other.get(result) == b"once"


def test_an_exception_passes_through_without_a_write(db: Any, key: bytes) -> None:
    def fail(tx: Transaction) -> None:
        tx.put(key, "written")
        raise KeyError(key)

    with pytest.raises(KeyError):
        db.run(fail)
    assert db.get(key) is None


def test_the_end_of_an_iterator_passes_through(other: Client, key: bytes) -> None:
    with pytest.raises(StopIteration):
        other.run(lambda tx: next(iter(tx.scan(key))))


def test_a_lost_reply_causes_no_rerun(db_relay: Relay, relayed_db: Any, key: bytes) -> None:
    seen = []

    def increment(tx: Transaction) -> None:
        seen.append(tx.mget(key, key + b"a", key + b"b"))
        tx.incr(key)
        db_relay.faults.append(Fault(executes=True))

    relayed_db.run(increment)
    assert not db_relay.faults
    assert len(seen) == 1
    assert relayed_db.get(key) == b"1"


def test_endless_conflicts_end_at_the_timeout(
    db: Any, other: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    time = [0.0]
    monkeypatch.setattr("synod._run.now", lambda: time[0])

    def lose(tx: Transaction) -> None:
        tx.get(key)
        other.incr(key)
        tx.put(key, "lost")
        time[0] += TIMEOUT_S

    with pytest.raises(synod.ConflictError) as raised:
        db.run(lose, timeout=2.5 * TIMEOUT_S)
    assert raised.value.outcome is Outcome.NOT_EXECUTED
    assert other.get(key) == b"3"


@pytest.mark.parametrize("reads", [False, True])
def test_a_lost_lock_stops_its_function(db: Any, other: Client, key: bytes, reads: bool) -> None:
    lock = db.lock(key + b"lock", ttl=TTL_S)
    lock.run(lambda tx: tx.put(key, "held" if tx.get(key) is None else "again"))

    def write_late(tx: Transaction) -> None:
        other.delete(lock.name)
        if reads:
            tx.get(key)
            pytest.fail("the function has read without its lock")
        tx.put(key, "late")

    with pytest.raises(synod.LockLostError):
        lock.run(write_late)
    lock.release()
    assert other.get(key) == b"held"


def test_a_transaction_ends_with_its_function(db: Any, key: bytes) -> None:
    tx = db.run(lambda tx: tx)
    for method in (tx.get, tx.scan, tx.delete, tx.incr, tx.persist, tx.keep_ttl):
        with pytest.raises(RuntimeError, match="has ended"):
            method(key)


def test_a_scan_of_too_many_keys_names_the_remedy(other: Client, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._run._KEYS_MAX", 2)
    other.txn(Txn().put(key + b"a", "").put(key + b"b", "").put(key + b"c", ""))
    assert len(other.run(lambda tx: tx.scan(key, limit=2))) == 2
    with pytest.raises(synod.LimitError, match="give the scan a limit"):
        other.run(lambda tx: tx.scan(key))


def run_async(cluster: Cluster, function: Any) -> Any:
    async def run() -> Any:
        async with aio.Client(cluster.endpoints, timeout=TIMEOUT_S) as client:
            return await client.run(function)

    return asyncio.run(run())


def test_gathered_reads_confirm_each_other(
    two_groups: Cluster, other: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = key + b"a", key + b"b"
    interfere = once(lambda: other.txn(Txn().put(a, "1").put(b, "1")))
    get = synod._run._get

    async def get_around_a_write(caller: Any, name: bytes) -> Any:
        if name == b:
            await asyncio.sleep(0.1)
        response = await get(caller, name)
        interfere()
        return response

    async def read(tx: aio.Transaction) -> Any:
        return await asyncio.gather(tx.get(a), tx.get(b))

    monkeypatch.setattr("synod._run._get", get_around_a_write)
    assert run_async(two_groups, read) == [b"1", b"1"]


def test_a_write_during_a_scan_does_not_shorten_it(two_groups: Cluster, other: Client, key: bytes) -> None:
    other.txn(Txn().put(key + b"a", "").put(key + b"b", ""))

    async def read(tx: aio.Transaction) -> Any:
        async def delete() -> None:
            tx.delete(key + b"a")

        return (await asyncio.gather(tx.scan(key, limit=1), delete()))[0]

    assert len(run_async(two_groups, read)) == 1


def test_a_cancelled_function_writes_nothing(two_groups: Cluster, other: Client, key: bytes) -> None:
    async def cancel(tx: aio.Transaction) -> None:
        tx.put(key, "written")
        task = asyncio.current_task()
        assert task and task.cancel()
        await tx.get(key + b"a")

    with suppress(asyncio.CancelledError):
        run_async(two_groups, cancel)
    assert other.get(key) is None


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_the_wrong_kind_of_function_is_refused(two_groups: Cluster, other: Client, key: bytes) -> None:
    async def write(tx: Any) -> None:
        tx.put(key, "written")

    with pytest.raises(TypeError, match=r"synod\.aio"):
        _ = other.run(write)
    for function in (lambda tx: tx.put(key, "written"), lambda tx: tx.put(key, tx.get(key).decode())):
        with pytest.raises(TypeError, match="async def"):
            run_async(two_groups, function)
    # The read that nobody awaits warns when it is collected.
    gc.collect()
    assert other.get(key) is None
