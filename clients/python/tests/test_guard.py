"""Transactions under a lock."""

import math
import pickle
from collections.abc import Callable, Iterator
from typing import Any

import bridge
import pytest
from support import TIMEOUT_S, Fault, Relay

import synod
from synod import Client, Outcome, Txn, _guard
from synod._clock import now
from synod.testing import Cluster

TTL_S = 4000


@pytest.fixture(params=[Client, bridge.connect], ids=["blocking", "asyncio"])
def holder(request: pytest.FixtureRequest, shared: Cluster) -> Iterator[Any]:
    with request.param(shared.endpoints, timeout=TIMEOUT_S) as client:
        yield client


@pytest.fixture
def lock(holder: Any, key: bytes) -> Iterator[Any]:
    lock = holder.lock(key + b"lock", ttl=TTL_S)
    yield lock
    lock.release()


def interfere(monkeypatch: pytest.MonkeyPatch, step: str, change: Callable[[], object]) -> None:
    """Makes a change just before the first time that a guarded transaction takes this step."""
    original = getattr(_guard._Guarded, step)

    def run(*arguments: object) -> object:
        monkeypatch.setattr(_guard._Guarded, step, original)
        change()
        return original(*arguments)

    monkeypatch.setattr(_guard._Guarded, step, run)


@pytest.mark.parametrize(
    "build",
    [
        lambda txn, key: txn.put(key, "late"),
        lambda txn, key: txn.otherwise().put(key, "late"),
        lambda txn, key: txn.when_present(key).put(key, "late"),
        lambda txn, key: txn.when_absent(key).otherwise().get(key),
        lambda txn, key: txn.when_absent(key).otherwise().put(key, "late"),
        lambda txn, key: txn.when_absent(key).otherwise().expire(key, TTL_S),
        lambda txn, key: pickle.loads(pickle.dumps(txn.when_deadline(key, 1).otherwise().delete(key))),
    ],
    ids=range(7),
)
def test_a_lost_lock_runs_neither_branch(
    holder: Any, lock: Any, client: Client, key: bytes, build: Callable[[Txn, bytes], Txn]
) -> None:
    client.put(key, "new")
    client.put(lock.name, "another holder")
    with pytest.raises(synod.LockLostError) as raised:
        holder.txn(build(lock.guard(), key))
    assert (raised.value.code, raised.value.outcome) == ("LOCK_LOST", Outcome.NOT_EXECUTED)
    assert (client.get(key), client.ttl(key)) == (b"new", math.inf)


def test_a_holder_gets_the_results_of_its_own_operations(holder: Any, lock: Any, key: bytes) -> None:
    count = lock.guard().when_absent(key).incr(key).otherwise().incr(key, 10).append(key, "0")
    assert holder.txn(count) == synod.TxnResult(True, [1])
    assert holder.txn(count) == synod.TxnResult(False, [11, 3])
    assert holder.txn(lock.guard().when_absent(key).delete(key)) == synod.TxnResult(False, [])
    read = lock.guard().when_absent(key).otherwise().get(key + b"absent").get(lock.name).get(key)
    absent, claim, counter = holder.txn(read).results
    assert (absent, claim.version, counter.value) == (None, lock.token, b"110")
    with pytest.raises(synod.PreconditionError, match="NOT_A_NUMBER") as raised:
        holder.txn(lock.guard().when_absent(key).otherwise().get(key).incr(lock.name))
    assert raised.value.operation == 1


def test_otherwise_may_have_as_many_operations_as_without_a_lock(holder: Any, lock: Any, key: bytes) -> None:
    txn = lock.guard().when_present(key).otherwise()
    for _ in range(4096):
        txn.get(key)
    assert holder.txn(txn) == synod.TxnResult(False, [None] * 4096)


def test_each_branch_keeps_its_own_deadlines(holder: Any, lock: Any, key: bytes) -> None:
    kept, expiring, permanent = key + b"kept", key + b"expiring", key + b"permanent"
    for name in (kept, permanent):
        holder.put(name, "", ttl=TTL_S)
    txn = lock.guard().when_present(key).keep_deadline(permanent).expire(kept, None).otherwise()
    txn.put(kept, "").keep_deadline(kept).put(expiring, "").expire(expiring, TTL_S).put(permanent, "")
    assert not holder.txn(txn)
    assert [holder.ttl(name) == math.inf for name in (kept, expiring, permanent)] == [False, False, True]


def test_a_lock_that_is_lost_between_the_requests_writes_nothing(
    holder: Any, lock: Any, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    interfere(monkeypatch, "try_otherwise", lambda: client.delete(lock.name))
    with pytest.raises(synod.LockLostError):
        holder.txn(lock.guard().when_present(key).otherwise().put(key, "late"))
    assert client.get(key) is None


def test_otherwise_runs_only_while_a_condition_fails(
    holder: Any, lock: Any, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    interfere(monkeypatch, "try_otherwise", lambda: client.put(key, "1"))
    assert holder.txn(lock.guard().when_present(key).incr(key).otherwise().put(key, "0")).results == [2]


@pytest.mark.parametrize("step", ["describe_failure", "try_otherwise"])
def test_otherwise_runs_only_while_a_deadline_differs(
    holder: Any, lock: Any, client: Client, key: bytes, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.put(key, "0", ttl=TTL_S)
    txn = lock.guard().when_deadline(key, None).when_present(key).incr(key).otherwise().incr(key, 10)
    assert holder.txn(txn) == synod.TxnResult(False, [10])
    interfere(monkeypatch, step, lambda: client.expire(key, None))
    assert holder.txn(txn) == synod.TxnResult(True, [11])
    assert holder.txn(txn.when_number(key, "<", 0)) == synod.TxnResult(False, [21])


def test_the_requests_share_the_timeout(
    holder: Any, lock: Any, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    interfere(monkeypatch, "try_otherwise", lambda: monkeypatch.setattr(_guard, "now", lambda: now() + TIMEOUT_S))
    with pytest.raises(synod.UnavailableError, match=r"CONFLICT.*not executed"):
        holder.txn(lock.guard().when_present(key).otherwise().put(key, ""))
    assert client.get(key) is None


def test_otherwise_runs_once_although_replies_are_lost(relay: Relay, client: Client, key: bytes) -> None:
    with client.lock(key + b"lock", ttl=TTL_S) as lock, Client(relay.address, timeout=TIMEOUT_S) as relayed:
        relay.faults.extend([Fault(executes=True), None, Fault(executes=True)])
        assert relayed.txn(lock.guard().when_number(key, "<", 0).otherwise().incr(key)).results == [1]
    assert client.get(key) == b"1"
