"""The times with which the client stamps its writes. A relay stands for nodes whose log time jumps."""

from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from typing import Any

import bridge
import pytest
from grpc import StatusCode
from support import TIMEOUT_S, Fault, Relay

import synod
from synod import Batch, Client, Outcome, Txn
from synod._log_time import LogTime
from synod.generated import synod_pb2 as pb
from synod.testing import Cluster

# A time that the groups of a young cluster accept.
LATER_MS = 200_000
# As from a node of release 0.6.0, which may have run the attempt itself.
EXPIRED = Fault(StatusCode.FAILED_PRECONDITION, "SESSION_EXPIRED", outcome="unknown")
LOST = Fault(executes=True)
REFUSED = Fault(code="NO_LEADER")
FUTURE = Fault(StatusCode.FAILED_PRECONDITION, "FROM_THE_FUTURE")

Write = Callable[[Any, bytes], object]


def increment_in_a_batch(client: Any, key: bytes) -> object:
    try:
        return client.batch(Batch().get(key + b"other").incr(key))[1]
    except synod.BatchError as error:
        raise error.results[1] from None


each_write = pytest.mark.parametrize(
    "increment",
    [
        pytest.param(lambda client, key: client.incr(key), id="incr"),
        pytest.param(lambda client, key: client.txn(Txn().get(key).incr(key)).results[1], id="txn"),
        pytest.param(increment_in_a_batch, id="batch"),
    ],
)


@pytest.fixture(params=[Client, bridge.connect], ids=["blocking", "asyncio"])
def relayed(request: pytest.FixtureRequest, relay: Relay, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Each greeting reports the time 1, and the responses to writes are ignored."""
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._acknowledgements.TIMEOUT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._routes._REPLACEMENT_S_MIN", TIMEOUT_S)
    monkeypatch.setattr(LogTime, "hear_response", lambda *_: None)
    report(relay, 1)
    with request.param(relay.address, timeout=TIMEOUT_S) as client:
        yield client


def report(relay: Relay, *times: int) -> None:
    """Lets the next greetings report these times. The last one stays."""
    left = list(times)

    def change(frame: pb.ServerFrame) -> None:
        frame.log_time = left.pop(0) if len(left) > 1 else left[0]

    relay.change_greeting = change


def with_time(fault: Fault, ms: int) -> Fault:
    return replace(fault, metadata=(("synod-log-time", str(ms)),))


def list_stamps(relay: Relay) -> list[int]:
    """Returns the time of each attempt of a write."""
    methods = [method for method, _ in relay.calls if method in ("Batch", "Cas", "Incr", "Txn")]
    stamps = []
    for method, encoded in zip(methods, relay.writes, strict=True):
        request = getattr(pb, f"{method}Request").FromString(encoded)
        requests = [getattr(it, it.WhichOneof("request")) for it in getattr(request, "operations", ())]
        stamps.append(max(it.session.sent_at for it in (request, *requests) if hasattr(it, "session")))
    return stamps


@each_write
@pytest.mark.parametrize(("first", "last_stamp"), [(LOST, 1), (REFUSED, LATER_MS)])
def test_only_a_write_that_never_ran_gets_a_new_time(
    relay: Relay, relayed: Any, client: Client, key: bytes, increment: Write, first: Fault, last_stamp: int
) -> None:
    report(relay, 1, LATER_MS)
    relay.faults.extend([first, REFUSED])
    assert (increment(relayed, key), client.get(key)) == (1, b"1")
    assert list_stamps(relay) == [1, 1, last_stamp]


@each_write
@pytest.mark.parametrize("faults", [[EXPIRED], [LOST, EXPIRED], [LOST, with_time(EXPIRED, LATER_MS)]])
def test_an_expired_write_that_may_have_run_ends_as_unknown(
    relay: Relay, relayed: Any, key: bytes, increment: Write, faults: list[Fault]
) -> None:
    report(relay, 1, LATER_MS)
    relay.faults.extend(faults)
    with pytest.raises(synod.UnavailableError, match="SESSION_EXPIRED") as raised:
        increment(relayed, key)
    assert raised.value.outcome is Outcome.UNKNOWN
    increment(relayed, key)
    # A transaction's reply is acknowledged after the failure.
    stamps = list_stamps(relay)
    assert stamps[: len(faults)] == [1] * len(faults) and set(stamps[len(faults) :]) == {LATER_MS}


@each_write
def test_an_expired_write_that_never_ran_gets_the_time_of_the_refusal(
    relay: Relay, relayed: Any, key: bytes, increment: Write
) -> None:
    relay.faults.append(with_time(EXPIRED, LATER_MS))
    assert increment(relayed, key) == 1
    assert list_stamps(relay) == [1, LATER_MS]


def test_a_transaction_that_only_reads_is_retried_without_a_time(relay: Relay, relayed: Any, key: bytes) -> None:
    report(relay, 1, LATER_MS)
    relay.faults.append(EXPIRED)
    assert relayed.mget(key) == [None]
    assert list_stamps(relay) == [0, 0]


def test_a_write_from_the_future_gets_a_lower_time(relay: Relay, relayed: Any, key: bytes) -> None:
    report(relay, 10**9 + 1, 7)
    relay.faults.append(FUTURE)
    assert relayed.incr(key) == 1
    assert list_stamps(relay) == [10**9 + 1, 7]


@each_write
@pytest.mark.parametrize("refusals", [1, 2])
def test_a_lagging_group_gets_one_retry_with_its_own_time_at_the_same_node(
    relay: Relay, shared: Cluster, key: bytes, increment: Write, refusals: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._survey.GRACE_S", TIMEOUT_S)
    with closing(Relay(shared.endpoints[0])) as other:
        report(relay, LATER_MS)
        report(other, LATER_MS)
        relay.faults.extend([with_time(FUTURE, 7)] * refusals)
        with Client([relay.address, other.address], timeout=TIMEOUT_S) as client:
            assert increment(client, key) == 1
            assert list_stamps(relay) == [LATER_MS, 7]
            assert len(other.writes) == refusals - 1


@each_write
def test_a_write_that_may_have_run_ignores_the_time_of_a_lagging_group(
    relay: Relay, relayed: Any, key: bytes, increment: Write
) -> None:
    relay.faults.extend([LOST, with_time(FUTURE, 7)])
    assert increment(relayed, key) == 1
    assert list_stamps(relay) == [1, 1, 1]


@each_write
def test_an_idle_client_asks_for_the_time_again(
    relay: Relay, relayed: Any, key: bytes, increment: Write, monkeypatch: pytest.MonkeyPatch
) -> None:
    report(relay, 5, 9)
    for idle_s in (0, 0, 3 * 86400):
        monkeypatch.setattr("synod._log_time.now", lambda idle_s=idle_s: idle_s)
        increment(relayed, key)
    assert list_stamps(relay) == [5, 5, 9]


@each_write
def test_a_busy_client_takes_the_time_from_its_responses(
    relay: Relay, key: bytes, increment: Write, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._routes._REPLACEMENT_S_MIN", TIMEOUT_S)
    report(relay, 1)
    with Client(relay.address, timeout=TIMEOUT_S) as client:
        for step in range(4):
            monkeypatch.setattr("synod._log_time.now", lambda step=step: step * 40)
            increment(client, key)
    stamps = list_stamps(relay)
    assert stamps == sorted(stamps) and stamps[-1] > 1
    assert relay.count("Connect") == 1


def test_locks_and_acknowledgements_have_a_time(relay: Relay, relayed: Any, client: Client, key: bytes) -> None:
    client.put(key, bytes(100_000))
    relayed.txn(Txn().get(key).delete(key))
    relayed.lock(key, ttl=3600).release()
    assert list_stamps(relay) == [1] * 4


@each_write
def test_a_node_without_a_replica_asks_the_group_for_its_time(
    relay: Relay, relayed: Any, client: Client, key: bytes, increment: Write
) -> None:
    def remove_replicas(frame: pb.ServerFrame) -> None:
        frame.log_time = 0
        frame.hello.node = 99

    client.put(key, "0")
    relay.change_greeting = remove_replicas
    assert increment(relayed, key) == 1
    without_session, stamp = list_stamps(relay)
    assert without_session == 0 and stamp > 1


def test_a_denied_write_has_its_own_error_at_a_node_without_a_replica(relay: Relay, relayed: Any, key: bytes) -> None:
    relay.change_greeting = lambda frame: setattr(frame.hello, "node", 99)
    for method, tenant in (("Txn", "of the question"), ("Incr", "of the write"), ("Batch", "of the write")):
        relay.broken[method] = Fault(StatusCode.PERMISSION_DENIED, "NOT_ALLOWED", metadata=(("synod-tenant", tenant),))
    with pytest.raises(synod.AccessError) as raised:
        relayed.incr(key)
    assert raised.value.tenant == "of the write"


@pytest.mark.parametrize(("heard", "stamp"), [(0, 1), (599_999, 599_999), (1_200_000, 1_200_001)])
def test_no_stamp_looks_like_one_of_a_node(heard: int, stamp: int) -> None:
    log_time = LogTime()
    log_time.hear("node", heard)
    log_time.hear("lagging node", 0)
    session = pb.Session()
    log_time.stamp(session)
    assert session.sent_at == stamp
