"""Explicit batches, and the gathering of concurrent calls."""

import http.client
import json
import pickle
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest
from support import TIMEOUT_S, Fault, Relay, until

import synod
from synod import Batch, Client, Outcome, Txn
from synod.generated import synod_pb2 as pb
from synod.testing import Cluster


@pytest.fixture(autouse=True)
def gather_every_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._calls._GATHERED_CALLS_MIN", 1)
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._batch._RETRY_SPREAD_S", TIMEOUT_S)
    monkeypatch.setattr("synod._gather._START_S", TIMEOUT_S)


@pytest.fixture
def relayed(relay: Relay) -> Iterator[Client]:
    with Client(relay.address, timeout=TIMEOUT_S) as client:
        yield client


def test_each_operation_has_the_result_of_its_single_call(client: Client, key: bytes) -> None:
    a, b, c, d, e = (key + bytes([n]) for n in range(5))
    results = client.batch(Batch().put(a, "x", ttl=900).append(b, "yz").incr(c, 7).cas(d, None, "").get(e))
    entry = client.get_entry(a)
    assert entry and results == [entry.version, 2, 7, True, None]
    assert 0 < (client.ttl(a) or 0) <= 900
    assert client.batch(Batch().expire(a, None).delete(b).cas(c, "", "x").get(d)) == [True, True, False, b""]
    assert client.batch(Batch().get("")) == [client.get("")]
    assert client.batch(Batch()) == []


def test_a_failure_leaves_the_other_operations_alone(client: Client, key: bytes) -> None:
    client.put(key, "text")
    with pytest.raises(synod.BatchError, match="2 of 3") as raised:
        client.batch(Batch().incr(key + b"n").incr(key).put(key, bytes(9 << 20)))
    number, text, huge = pickle.loads(pickle.dumps(raised.value)).results
    assert (number, raised.value.operation, raised.value.outcome) == (1, 1, Outcome.UNKNOWN)
    assert (type(text), text.outcome) == (synod.PreconditionError, Outcome.EXECUTED)
    assert (type(huge), huge.outcome) == (synod.LimitError, Outcome.NOT_EXECUTED)


def test_a_batch_of_a_closed_client_raises_the_error_of_a_single_call(
    relay: Relay, relayed: Client, key: bytes
) -> None:
    relay.broken["Batch"] = Fault(hangs=True)
    with ThreadPoolExecutor() as pool:
        cancelled = pool.submit(relayed.batch, Batch().get(key).incr(key))
        until(lambda: relay.writes)
        relayed.close()
    with pytest.raises(synod.ClosedError, match="outcome: unknown"):
        cancelled.result()
    with pytest.raises(synod.ClosedError, match="outcome: not executed"):
        relayed.batch(Batch().incr(key))


def test_a_batch_reports_a_failover_like_a_single_call(relay: Relay, relayed: Client, key: bytes) -> None:
    relay.faults.append(Fault(grpc.StatusCode.FAILED_PRECONDITION, "ANOTHER_CLUSTER"))
    for _ in range(2):
        with pytest.raises(synod.PreconditionError, match=r"ANOTHER_CLUSTER.*not executed"):
            relayed.batch(Batch().incr(key).get(key))


def test_a_batch_keeps_the_results_that_came_before_a_failover(relay: Relay, relayed: Client, key: bytes) -> None:
    relay.faults.append(Fault(grpc.StatusCode.FAILED_PRECONDITION, "ANOTHER_CLUSTER", executes=True, results=1))
    with pytest.raises(synod.BatchError, match="1 of 2"):
        relayed.batch(Batch().incr(key).incr(key))


def describe(error: synod.Error) -> tuple[object, ...]:
    return type(error), error.code, error.outcome, error.operation


def test_an_error_is_the_same_alone_gathered_and_in_a_batch(
    relayed: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    relayed.batch(Batch().put(key, "text").put(key + b"max", str(2**63 - 1)))
    calls: list[Callable[[Any], Any]] = [
        lambda it: it.incr(key),
        lambda it: it.incr(key + b"max"),
        lambda it: it.get(bytes(1 << 17)),
        lambda it: it.delete(bytes(1 << 17)),
        lambda it: it.cas(bytes(1 << 17), None, ""),
        lambda it: it.put(key, "", ttl=1e10),
        lambda it: it.expire(key, 1e10),
    ]
    for call in calls:
        with pytest.raises(synod.BatchError) as batched:
            relayed.batch(call(Batch()))
        with pytest.raises(synod.Error) as gathered:
            call(relayed)
        with monkeypatch.context() as patch, pytest.raises(synod.Error) as alone:
            patch.setattr("synod._calls._GATHERED_CALLS_MIN", 1000)
            call(relayed)
        assert describe(batched.value.results[0]) == describe(alone.value)
        assert describe(gathered.value) == describe(alone.value)


def test_metrics_count_operations_instead_of_batches(client: Client, shared: Cluster, key: bytes) -> None:
    def read() -> list[int]:
        node = http.client.HTTPConnection(json.loads((shared.directory / "demo.json").read_text())["nodes"][0]["http"])
        node.request("GET", "/metrics")
        lines = node.getresponse().read().decode().splitlines()
        node.close()
        labels = ['op="append",code="ok"', 'op="cas",code="failed"', 'op="other",code="ok"']
        return [int(line.split()[-1]) for label in labels for line in lines if label in line]

    appends, mismatches, others = read()
    client.batch(Batch().append(key, "a").append(key, "b").cas(key, "c", ""))
    assert read() == [appends + 2, mismatches + 1, others]


def test_a_full_batch_can_run_again_and_a_larger_one_is_refused(client: Client, key: bytes) -> None:
    batch = Batch()
    for _ in range(1024):
        batch.incr(key)
    assert sorted(client.batch(batch) + client.batch(batch)) == list(range(1, 2049))
    for larger in (batch.incr(key), Batch().incr(key).put(key, bytes(17 << 20))):
        with pytest.raises(synod.LimitError):
            client.batch(larger)
    assert client.incr(key) == 2049


def test_only_operations_without_a_result_are_repeated_and_run_once(relay: Relay, relayed: Client, key: bytes) -> None:
    relay.faults.append(Fault(executes=True, results=1))
    assert sorted(relayed.batch(Batch().incr(key).incr(key).incr(key))) == [1, 2, 3]
    assert [len(pb.BatchRequest.FromString(write).operations) for write in relay.writes] == [3, 2]
    relay.faults.append(Fault(executes=True))
    assert relayed.incr(key) == 4


def test_threads_with_mixed_sizes_get_their_own_results(client: Client, key: bytes) -> None:
    def work(number: int) -> None:
        own = key + bytes([number])
        value = b"x" * (8000 + number if number else 8 << 20)
        client.put(own, value)
        assert client.get(own) == value
        with pytest.raises(synod.PreconditionError):
            client.incr(own)
        assert client.txn(Txn().delete(own).incr(own, number)).results == [True, number]

    with ThreadPoolExecutor(64) as pool:
        list(pool.map(work, range(64)))


def test_a_stuck_call_delays_no_other_and_ends_with_its_client(
    relay: Relay, relayed: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    gatherer = relayed._caller._find_gatherer(relayed._caller.transport.nodes.preferred)
    relay.faults.append(Fault(executes=True, hangs=True, results=1))
    with ThreadPoolExecutor(3) as pool:
        with monkeypatch.context() as patch:
            patch.setattr(gatherer, "_ensure_sender", lambda _: True)
            calls = [pool.submit(relayed.incr, key) for _ in range(2)]
            until(lambda: len(gatherer._queue) == 2)
        gatherer._ensure_sender(TIMEOUT_S)
        until(lambda: any(call.done() for call in calls))
        assert relayed.incr(key) == 3
        [stuck] = [call for call in calls if not call.done()]
        relayed.close()
        error = stuck.exception()
    assert isinstance(error, synod.ClosedError) and error.outcome is Outcome.UNKNOWN


@pytest.mark.parametrize("broken", ["synod._gather.Exchange", "threading.Thread.start"])
def test_a_call_survives_its_sender(client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch, broken: str) -> None:
    def fail(*_: Any) -> None:
        raise RuntimeError("injected")

    monkeypatch.setattr(broken, fail)
    assert client.incr(key) == 1


def test_an_interrupted_call_is_not_sent_later(client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: Any) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr("synod._gather.Gatherer._ensure_sender", interrupt)
        client.incr(key)
    assert [client.get(key), client.get(key)] == [None, None]


def test_an_idle_client_keeps_no_sender(client: Client, key: bytes) -> None:
    assert client.incr(key) == 1
    until(lambda: all(thread.name != "synod-batch" for thread in threading.enumerate()))
