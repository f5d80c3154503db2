"""The choice of nodes and connections: one call's failure or size doesn't change the way of the others."""

import math
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

import pytest
from grpc import StatusCode
from support import PROBES, TIMEOUT_S, Fault, Relay, next_event, until

import synod
from synod import Batch, Client, Outcome, Txn, _waiter
from synod._routes import Nodes, Route
from synod.generated import synod_pb2 as pb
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


def forget_leaders(frame: pb.ServerFrame) -> None:
    for group in frame.hello.routing.groups:
        group.leader = 0


@pytest.mark.parametrize(("method", "code"), [("Scan", "NOT_LEADER"), ("Batch", "TIMEOUT"), ("Watch", "NO_LEADER")])
def test_a_slow_failure_is_retried_at_a_node_that_knows_a_leader(
    relays: list[Relay], connect_either: Any, key: bytes, method: str, code: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._routes.SLOW_S", 0)
    for cut_off in relays[:2]:
        cut_off.broken[method] = Fault(code=code)
        cut_off.change_greeting = forget_leaders
    with connect_either([relay.address for relay in relays], timeout=TIMEOUT_S) as client:
        match method:
            case "Scan":
                client.count(key)
            case "Batch":
                client.batch(Batch().incr(key))
            case _:
                client.watch(key).close()
    assert [relay.count(method) for relay in relays] == [1, 0, 1]


@pytest.mark.parametrize("fault", [Fault(code="NO_LEADER"), Fault(hangs=True)], ids=["refused", "unanswered"])
def test_a_waiter_that_gets_no_place_skips_nodes_that_are_cut_off(
    relays: list[Relay], connect_either: Any, key: bytes, fault: Fault, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._routes.SLOW_S", 0)
    monkeypatch.setattr("synod._waiter.JOIN_S", 0.05 if fault.hangs else TIMEOUT_S)
    monkeypatch.setattr("synod._waiter.ATTEMPT_S", TIMEOUT_S)
    for cut_off in relays[:2]:
        cut_off.broken["Wait"] = fault
        cut_off.change_greeting = forget_leaders
    with connect_either([relay.address for relay in relays], timeout=TIMEOUT_S) as client:
        client.ttl(key)
        for relay in relays:
            relay.calls.clear()
        client.lock(key, ttl=3600).release()
    assert {method for relay in relays[:2] for method, _ in relay.calls} <= {*PROBES, "Wait"}


@pytest.mark.parametrize(("overdue_s", "reads"), [(0, [0, 1, 0]), (math.inf, [1, 0, 0])], ids=["overdue", "in time"])
def test_a_waiter_moves_only_if_its_queue_ends_after_a_missed_response(
    relays: list[Relay], client: Client, key: bytes, overdue_s: float, reads: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._routes.SLOW_S", 0)
    monkeypatch.setattr("synod._search.HEAD_START_S", TIMEOUT_S)
    monkeypatch.setattr("synod._waiter.OVERDUE_S", overdue_s)
    for name in ("JOIN_S", "SILENCE_S", "ATTEMPT_S"):
        monkeypatch.setattr(f"synod._waiter.{name}", TIMEOUT_S)
    client.put(key, "", ttl=3600)
    until(lambda: not _waiter._places)
    with ThreadPoolExecutor() as pool, client:
        pool.submit(client.lock, key)
        until(lambda: any(place.is_queued for place in _waiter._places.copy()))
        (place,) = _waiter._places
        place.leave()
        until(lambda: any(relay.count("Get") for relay in relays))
        assert [relay.count("Get") for relay in relays] == reads


def test_a_search_ends_at_the_first_node_that_knows_a_leader(
    relays: list[Relay], client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._routes.SLOW_S", 0)
    monkeypatch.setattr("synod._search.HEAD_START_S", TIMEOUT_S)
    relays[0].broken["Incr"] = Fault(code="NO_LEADER")
    client.incr(key)
    assert relays[2].count("Connect") == 1, "only the survey greets it"


def test_each_round_reaches_every_node_although_a_search_changes_the_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._routes.SLOW_S", 0)
    route = Route(Nodes(list("abcde")))
    tried = ""
    for _ in range(10):
        tried += route.node.address
        route.record_failure(NO_LEADER)
        if route.list_candidates():
            route.move_to(min(route.list_candidates(), key=lambda node: node.address not in "de"))
    assert tried == "adebc" * 2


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
