"""The choice of nodes and connections: one call's failure or size doesn't change the way of the others."""

import math
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from grpc import StatusCode
from support import PROBES, TIMEOUT_S, Fault, Relay, next_event, until

import synod
from synod import Batch, Client, Outcome, Txn
from synod._routes import Nodes, Route
from synod.testing import Cluster

NO_LEADER = synod.UnavailableError("NO_LEADER", "")


@pytest.fixture(autouse=True)
def patient_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._watch.ATTEMPT_S", TIMEOUT_S)


@pytest.fixture
def relays(shared: Cluster) -> Iterator[list[Relay]]:
    with ExitStack() as stack:
        yield [stack.enter_context(closing(Relay(shared.endpoints[0]))) for _ in range(3)]


@pytest.fixture
def client(relays: list[Relay]) -> Iterator[Client]:
    with Client([relay.address for relay in relays], timeout=TIMEOUT_S) as client:
        yield client


@pytest.mark.parametrize("method", ["Txn", "Batch", "Watch"])
@pytest.mark.parametrize(
    "fault", [Fault(code="NO_LEADER"), Fault(StatusCode.ABORTED, "CONFLICT"), Fault(StatusCode.DEADLINE_EXCEEDED)]
)
def test_a_call_that_fails_everywhere_moves_no_other(
    relays: list[Relay], client: Client, key: bytes, method: str, fault: Fault
) -> None:
    for relay in relays:
        relay.broken[method] = fault
    with ThreadPoolExecutor() as pool, client:
        match method:
            case "Txn":
                pool.submit(client.txn, Txn().incr(key))
            case "Batch":
                pool.submit(client.batch, Batch().incr(key))
            case _:
                pool.submit(client.watch, key)
        while relays[-1].count(method) < 2:
            client.put(key, "")
            pool.submit(client.put, key, "").result()
    assert [relay.count("Put") for relay in relays[1:]] == [0, 0]


def test_a_forbidden_call_moves_no_other(relays: list[Relay], client: Client, key: bytes) -> None:
    for relay in relays:
        relay.broken["Incr"] = Fault(StatusCode.PERMISSION_DENIED, "NOT_ALLOWED")
    client.put(key, "")
    with pytest.raises(synod.AccessError):
        client.incr(key)
    client.put(key, "")
    assert len({peer for method, peer in relays[0].calls if method == "Put"}) == 1
    assert relays[0].count("Put") == 2


def test_all_threads_leave_a_node_that_serves_nobody(relays: list[Relay], client: Client, key: bytes) -> None:
    client.incr(key)
    relays[0].broken["Incr"] = Fault(code="NO_LEADER")
    with ThreadPoolExecutor() as pool:
        pool.submit(client.incr, key).result()
    client.incr(key)
    assert [relay.count("Incr") for relay in relays] == [2, 2, 0]


def test_a_thread_stays_at_a_node_that_fails_only_another() -> None:
    nodes = Nodes(["a", "b"])
    unlucky = Route(nodes)
    unlucky.record_failure(NO_LEADER)
    Route(nodes).record_service()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(unlucky.record_service).result()
        assert pool.submit(nodes.choose).result().address == "b"
    assert nodes.choose().address == "a"


def test_a_retry_tries_an_unreachable_node_last(
    relays: list[Relay], client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._routes._SILENT_S", math.inf)
    first, unreachable, last = relays
    unreachable.broken["Connect"] = Fault()
    for failing in (first, last, first):
        failing.faults.append(Fault(code="NO_LEADER"))
        client.incr(key)
    assert unreachable.count("Connect") == 1


def test_calls_with_two_attempts_each_find_the_only_node_that_serves() -> None:
    nodes = Nodes(list("abcde"))
    retried_at = []
    for _ in range(4):
        route = Route(nodes)
        route.record_failure(NO_LEADER)
        retried_at.append(route.node.address)
        route.record_failure(NO_LEADER)
    assert retried_at == list("bcde")


def test_retries_large_requests_and_watches_leave_the_main_connection_free(relay: Relay, key: bytes) -> None:
    with Client(relay.address, timeout=TIMEOUT_S) as client, client.watch(key + b"n") as watch:
        client.put(key, bytes(1 << 20))
        relay.faults.append(Fault(code="NO_LEADER"))
        client.incr(key + b"n")
        client.delete(key)
        next_event(watch)
    watched, large, first, retry, later = (peer for method, peer in relay.calls if method not in PROBES)
    assert len({watched, large, first, retry}) == 4
    assert later == first


def test_endless_calls_have_connections_of_their_own_with_a_limit(
    relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._routes._ENDLESS_CALLS_MAX", 2)
    monkeypatch.setattr("synod._waiter.JOIN_S", TIMEOUT_S)
    monkeypatch.setattr("synod._waiter.SILENCE_S", TIMEOUT_S)
    monkeypatch.setattr("synod._waiter.ATTEMPT_S", TIMEOUT_S)
    with ThreadPoolExecutor(3) as pool, Client(relay.address, timeout=TIMEOUT_S) as client, ExitStack() as watches:
        client.put(key, "", ttl=3600)
        for _ in range(3):
            pool.submit(client.lock, key)
            watches.enter_context(client.watch(key))
        until(lambda: relay.count("Wait") == 3)
    peers = Counter(peer for method, peer in relay.calls if method in ("Put", "Wait", "Watch"))
    assert sorted(peers.values()) == [1, 1, 1, 2, 2]


def test_a_call_avoids_a_connection_full_of_stuck_calls(
    relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._routes._CROWD_CALLS", 2)
    monkeypatch.setattr("synod._routes._CROWD_S", 0)
    relay.broken["ReadKeys"] = Fault(hangs=True)
    with ThreadPoolExecutor() as pool, Client(relay.address, timeout=TIMEOUT_S) as client:
        client.get(key)
        pool.submit(client.read_keys, key)
        pool.submit(client.read_keys, key)
        until(lambda: relay.count("ReadKeys") == 2)
        client.put(key, "")
    peers = dict(relay.calls)
    assert peers["ReadKeys"] == peers["Get"]
    assert peers["Put"] != peers["Get"]


def test_threads_that_begin_together_share_a_greeting(relay: Relay, key: bytes) -> None:
    relay.broken["Connect"] = Fault(hangs=True)
    with ThreadPoolExecutor(4) as pool, Client(relay.address, timeout=TIMEOUT_S) as client:
        for _ in range(4):
            pool.submit(client.get, key)
        until(lambda: relay.calls and len(client._caller._running) == 4)
    assert len(relay.calls) == 1


def test_stuck_calls_make_no_other_wait_for_a_batch(relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._calls._GATHERED_CALLS_MIN", 2)
    monkeypatch.setattr("synod._calls._CONCURRENT_S", 1e-6)
    relay.broken["Incr"] = Fault(hangs=True)
    with ThreadPoolExecutor() as pool, Client(relay.address, timeout=TIMEOUT_S) as client:
        pool.submit(client.incr, key)
        until(lambda: relay.writes)
        client.put(key, "")
    assert relay.count("Put") == 1


def test_a_call_skips_endpoints_that_dont_know_it(relays: list[Relay], client: Client, key: bytes) -> None:
    for relay in relays[:2]:
        relay.broken["ReadKeys"] = Fault(StatusCode.UNIMPLEMENTED)
    assert client.read_keys(key).states == [None]
    relays[2].broken["ReadKeys"] = Fault(StatusCode.UNIMPLEMENTED)
    with pytest.raises(synod.Error, match=r"UNIMPLEMENTED.*client port") as raised:
        client.read_keys(key)
    assert raised.value.outcome is Outcome.NOT_EXECUTED
