"""The checks and renewals of many locks. Their times to live are long, and the tests advance the clock."""

import math
import threading
from collections.abc import Iterator
from dataclasses import replace

import grpc
import pytest
from support import TIMEOUT_S, Fault, Relay, until

from synod import Batch, Client, Lock
from synod._clock import now
from synod.generated import synod_pb2 as pb
from synod.testing import Cluster

TTL_S = 4000


@pytest.fixture
def holder(relay: Relay) -> Iterator[Client]:
    with Client(relay.address, timeout=TIMEOUT_S) as holder:
        yield holder


def take(holder: Client, key: bytes, count: int) -> list[Lock]:
    return [holder.lock(b"%s%d" % (key, number), ttl=TTL_S, wait=0) for number in range(count)]


def make_renewals_due(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._lock.now", lambda: now() + 0.3 * TTL_S)


def test_many_locks_share_a_thread_and_their_calls(
    holder: Client, relay: Relay, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    def count_keepers() -> int:
        return sum(thread.name == "synod-lock" for thread in threading.enumerate())

    until(lambda: not count_keepers())
    removed, *kept = take(holder, key, 20)
    until(lambda: count_keepers() == 1)
    until(lambda: relay.count("Batch"))
    client.delete(removed.name)
    assert removed.wait_lost(TIMEOUT_S)
    for lock in kept:
        client.expire(lock.name, None)
    make_renewals_due(monkeypatch)
    until(lambda: all(client.ttl(lock.name) != math.inf for lock in kept))
    assert all(lock.release() for lock in kept)
    until(lambda: not count_keepers())


def test_locks_beyond_one_batch_take_turns_at_being_checked(
    holder: Client, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._keeper._BATCH_LOCKS_MAX", 2)
    locks = take(holder, key, 5)
    for lock in locks[:3]:
        client.delete(lock.name)
        assert lock.wait_lost(TIMEOUT_S)


def test_a_renewal_does_not_wait_for_a_stuck_check(
    holder: Client, relay: Relay, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._keeper._Job.make_caller", lambda job: replace(job.lock._caller, timeout=1800))
    monkeypatch.setattr("synod._calls.ATTEMPT_S", 1800)
    (lock,) = take(holder, key, 1)
    relay.broken["Get"] = Fault(hangs=True)
    client.expire(lock.name, None)
    until(lambda: any(entry.is_checking for entry in holder._keeper._entries))
    make_renewals_due(monkeypatch)
    until(lambda: client.ttl(lock.name) != math.inf)


def test_a_lock_does_not_wait_for_the_stuck_requests_in_its_batch(
    holder: Client, relay: Relay, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    locks = take(holder, key, 2)
    monkeypatch.setattr("synod._keeper._Job.make_caller", lambda _: holder._caller)
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    relay.broken["Batch"] = Fault(executes=True, results=1, hangs=True)
    batches = relay.count("Batch")
    reads = relay.count("Get")
    # The lock that got its result is checked alone from then on.
    until(lambda: relay.count("Batch") > batches and relay.count("Get") > reads + 2)
    client.batch(Batch().delete(locks[0].name).delete(locks[1].name))
    until(lambda: sum(lock.is_held for lock in locks) == 1)


def test_locks_whose_batch_is_throttled_are_renewed_singly(
    holder: Client, relay: Relay, client: Client, key: bytes
) -> None:
    relay.broken["Batch"] = Fault(code="THROTTLED")
    locks = take(holder, key, 2)
    for lock in locks:
        client.expire(lock.name, None)
    until(lambda: all(client.ttl(lock.name) != math.inf for lock in locks))
    assert [lock.error for lock in locks] == [None, None]


def test_a_node_takes_each_operation_of_a_batch_for_a_holder_with_its_own_token(
    client: Client, shared: Cluster, key: bytes
) -> None:
    """Only such a check leaves out the value, and is free of a tenant's rate."""
    version = client.put(key, "value")
    tokens = (0, version, version + 1)
    request = pb.BatchRequest(operations=[pb.BatchOperation(get={"key": key}, lock_token=it) for it in tokens])
    with grpc.insecure_channel(shared.endpoints[0], [("grpc.enable_http_proxy", 0)]) as channel:
        call: grpc.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream("/synod.v1.Kv/Batch")
        results = pb.BatchResponse.FromString(b"".join(call(request.SerializeToString(), TIMEOUT_S))).results
    found = {result.index: (result.get.found, result.get.value) for result in results}
    assert found == {0: (True, b"value"), 1: (True, b""), 2: (False, b"")}
