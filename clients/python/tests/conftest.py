"""Fixtures. Tests that leave the nodes alone share a cluster, and each has its own keys."""

import socket
import tempfile
from collections.abc import Iterator
from typing import Any

import bridge
import pytest
from support import TIMEOUT_S, Relay

import synod
from synod.testing import Cluster


@pytest.fixture(autouse=True)
def patient_survey(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow machine doesn't make a client overlook an endpoint."""
    monkeypatch.setattr("synod._survey.GRACE_S", TIMEOUT_S)
    monkeypatch.setattr("synod._survey.MIRROR_GRACE_S", TIMEOUT_S)
    monkeypatch.setattr("synod._search.GRACE_S", TIMEOUT_S)


@pytest.fixture(autouse=True)
def patient_with_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow machine doesn't make a client take a node for silent, or end a short wait for a lock without an answer."""
    monkeypatch.setattr("synod._silence.QUIET_S", 10 * TIMEOUT_S)
    monkeypatch.setattr("synod._routes.SLOW_S", 10 * TIMEOUT_S)
    monkeypatch.setattr("synod._waiter.READ_S_MIN", TIMEOUT_S)
    monkeypatch.setattr("synod._snapshots.TIMEOUT_S", TIMEOUT_S)


@pytest.fixture(scope="session")
def shared() -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory, Cluster(directory, "--nodes", "1", "--shards", "8") as cluster:
        yield cluster


@pytest.fixture
def client(shared: Cluster) -> Iterator[synod.Client]:
    with synod.Client(shared.endpoints, timeout=TIMEOUT_S) as client:
        yield client


@pytest.fixture(scope="session")
def two_groups() -> Iterator[Cluster]:
    with Cluster(None, "--nodes", "1", "--groups", "2", "--shards", "8") as cluster:
        yield cluster


@pytest.fixture(params=[synod.Client, bridge.connect], ids=["blocking", "asyncio"])
def connect_either(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture
def db(connect_either: Any, two_groups: Cluster) -> Iterator[Any]:
    """Each kind of client for the cluster with two groups."""
    with connect_either(two_groups.endpoints, timeout=TIMEOUT_S) as client:
        yield client


@pytest.fixture
def other(two_groups: Cluster) -> Iterator[synod.Client]:
    """A client that interferes with `db`."""
    with synod.Client(two_groups.endpoints, timeout=TIMEOUT_S) as client:
        yield client


@pytest.fixture
def db_relay(two_groups: Cluster) -> Iterator[Relay]:
    relay = Relay(two_groups.endpoints[0])
    yield relay
    relay.close()


@pytest.fixture
def relayed_db(connect_either: Any, db_relay: Relay) -> Iterator[Any]:
    with connect_either(db_relay.address, timeout=TIMEOUT_S) as client:
        yield client


@pytest.fixture
def key(request: pytest.FixtureRequest) -> bytes:
    return f"{request.node.name}/".encode()


@pytest.fixture
def relay(shared: Cluster) -> Iterator[Relay]:
    relay = Relay(shared.endpoints[0])
    yield relay
    relay.close()


@pytest.fixture
def dead_address() -> Iterator[str]:
    """A reserved port that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"
