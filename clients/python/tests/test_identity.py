"""A client belongs to one cluster and timeline. Relays with changed greetings stand for other clusters."""

import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import bridge
import pytest
from support import TIMEOUT_S, Fault, Relay, next_event

import synod
from synod import Batch, Client, Outcome
from synod.generated import synod_pb2 as pb
from synod.testing import Cluster

A, B, C = (bytes([number]) * 16 for number in (1, 2, 3))


@pytest.fixture(autouse=True)
def patient_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._watch.ATTEMPT_S", TIMEOUT_S)


@pytest.fixture(params=[Client, bridge.connect], ids=["blocking", "asyncio"])
def connect(request: pytest.FixtureRequest) -> Any:
    return lambda *endpoints: request.param([getattr(it, "address", it) for it in endpoints], timeout=TIMEOUT_S)


@pytest.fixture
def other(shared: Cluster) -> Iterator[Relay]:
    with closing(Relay(shared.endpoints[0])) as relay:
        yield relay


def pose(relay: Relay, cluster: bytes, role: pb.MirrorRole | None = None) -> None:
    def change(frame: pb.ServerFrame) -> None:
        frame.hello.cluster = cluster
        if role:
            frame.hello.mirror.CopyFrom(role)

    relay.change_greeting = change


def primary(timeline: int) -> pb.MirrorRole:
    return pb.MirrorRole(pair=A, timeline=timeline, primary=True)


def test_endpoints_of_unrelated_clusters_fail_every_call(relay: Relay, other: Relay, connect: Any, key: bytes) -> None:
    pose(relay, A)
    pose(other, B)
    with connect(relay, other) as client:
        for call in (client.get, client.incr, client.watch, client.lock, lambda key: client.batch(Batch().incr(key))):
            with pytest.raises(synod.PreconditionError, match=r"ANOTHER_CLUSTER.*unrelated") as raised:
                call(key)
            assert raised.value.outcome is Outcome.NOT_EXECUTED
            assert relay.address in raised.value.message and other.address in raised.value.message
    assert {method for method, _ in relay.calls + other.calls} == {"Connect"}


@pytest.mark.parametrize("old_role", [primary(0), None], ids=["old primary", "starting node"])
def test_a_new_client_takes_the_newest_timeline(
    relay: Relay, other: Relay, connect: Any, key: bytes, old_role: pb.MirrorRole | None
) -> None:
    pose(relay, A, old_role)
    pose(other, B, primary(1))
    other.faults.append(Fault(code="NO_LEADER"))
    with connect(relay, other) as client:
        assert (client.incr(key), client.get(key)) == (1, b"1")
    assert {method for method, _ in relay.calls} == {"Connect"}


def pose_without_shards(relay: Relay, cluster: bytes) -> None:
    def change(frame: pb.ServerFrame) -> None:
        frame.hello.cluster = cluster
        frame.hello.node = 99

    relay.change_greeting = change


def test_a_node_without_a_role_serves_only_once_it_belongs_to_the_mirror(
    relay: Relay, other: Relay, connect: Any, key: bytes
) -> None:
    pose_without_shards(relay, B)
    pose(other, A, primary(0))
    other.faults.extend([Fault(outcome="not executed", code="UNAVAILABLE")] * 2)
    with connect(relay, other) as client:
        assert client.incr(key) == 1
        assert not relay.writes
        pose(relay, B, primary(0))
        other.faults.append(Fault(code="NO_LEADER"))
        assert client.incr(key) == 2
    assert len(relay.writes) == 1


@pytest.mark.parametrize("has_mirror", [False, True])
def test_a_cluster_without_a_mirror_is_related_to_none(
    relay: Relay, other: Relay, connect: Any, key: bytes, has_mirror: bool
) -> None:
    pose(relay, C)
    if has_mirror:
        pose(other, A, primary(0))
    else:
        pose_without_shards(other, A)
    with connect(relay, other) as client, pytest.raises(synod.PreconditionError, match="unrelated"):
        client.get(key)


def test_a_client_that_has_seen_nothing_follows_a_failover(relay: Relay, connect: Any, key: bytes) -> None:
    roles = [pb.MirrorRole(pair=A), primary(1)]
    relay.change_greeting = lambda frame: frame.hello.mirror.CopyFrom(roles.pop(0) if len(roles) > 1 else roles[0])
    with connect(relay) as client:
        assert client.incr(key) == 1


def test_a_late_endpoint_of_another_cluster_gets_no_call(relay: Relay, other: Relay, connect: Any, key: bytes) -> None:
    pose(other, C)
    other.broken["Connect"] = Fault()
    with connect(relay, other) as client:
        assert client.incr(key) == 1
        other.broken.clear()
        relay.faults.append(Fault(code="NO_LEADER"))
        assert client.incr(key) == 2
    assert [method for method, _ in other.calls] == ["Connect"] * 2


def test_a_late_endpoint_of_a_newer_timeline_ends_the_client(
    relay: Relay, other: Relay, connect: Any, key: bytes
) -> None:
    pose(relay, A, primary(0))
    pose(other, B, primary(1))
    other.broken["Connect"] = Fault()
    with connect(relay, other) as client:
        assert client.incr(key) == 1
        other.broken.clear()
        relay.faults.append(Fault(code="NO_LEADER"))
        for _ in range(2):
            with pytest.raises(synod.PreconditionError, match="failed over"):
                client.incr(key)
    assert not other.writes


def test_a_silent_endpoint_does_not_hold_up_the_start(
    relay: Relay, shared: Cluster, connect: Any, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._survey.GRACE_S", 0.01)
    relay.broken["Connect"] = Fault(hangs=True)
    threads = set(threading.enumerate())
    with connect(relay, *shared.endpoints) as client:
        assert client.incr(key) == 1
        assert "synod-greeting" in {thread.name for thread in set(threading.enumerate()) - threads}


def test_a_node_that_checks_no_cluster_is_greeted_after_a_pause(
    relay: Relay, connect: Any, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._routes._REPLACEMENT_S_MIN", 0)
    with connect(relay) as client:
        assert client.incr(key) == 1
        pose(relay, C)
        with pytest.raises(synod.PreconditionError, match="ANOTHER_CLUSTER"):
            client.incr(key)
    assert len(relay.writes) == 1


def test_a_node_refuses_the_calls_of_a_foreign_client(connect: Any, shared: Cluster, key: bytes) -> None:
    with connect(*shared.endpoints) as client:
        assert client.incr(key) == 1
        # gRPC has reconnected unnoticed, so no greeting shows the change.
        identity = getattr(client, "inner", client)._caller.transport.identity
        own, identity.id = identity.id, C
        with pytest.raises(synod.PreconditionError, match=r"ANOTHER_CLUSTER.*not executed"):
            client.incr(key)
        identity.id = own
        assert client.incr(key) == 2


@pytest.mark.slow
def test_a_running_client_notices_a_restore(connect: Any, tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with ExitStack() as stack:
        with Cluster(tmp_path / "old", "--nodes", "1", "--shards", "4") as old:
            relay = stack.enter_context(closing(Relay(old.endpoints[0])))
            client = stack.enter_context(connect(relay))
            client.put("balance", "100")
            old.kvctl("backup", "create", backup)
            client.put("balance", "5")
            watch = client.watch("quiet")
            lock = client.lock("lock", ttl=3600)
        new = stack.enter_context(Cluster(tmp_path / "new", "--nodes", "1", "--restore", backup))
        relay.channel = stack.enter_context(closing(Relay(new.endpoints[0]))).channel
        assert lock.wait_lost(TIMEOUT_S)
        for call in (lambda: client.get("balance"), lambda: client.incr("balance"), lambda: next_event(watch)):
            with pytest.raises(synod.PreconditionError, match="ANOTHER_CLUSTER"):
                call()
        assert new.kvctl("get", "balance").strip() == "100"


def test_an_https_endpoint_is_refused(connect: Any) -> None:
    with pytest.raises(ValueError, match="pass tls="):
        connect("https://127.0.0.1:7101")
