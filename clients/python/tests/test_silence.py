"""Calls, watches and locks leave a node whose packets are lost. No timeout ends within a test."""

import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from typing import Any

import bridge
import pytest
from support import TIMEOUT_S, Fault, Relay, next_event, until

import synod
from synod import Client, _silence, _waiter
from synod._clock import now
from synod._routes import PING_S_MIN
from synod._silence import QUIET_S
from synod.testing import Cluster

LONG_S = 1800
TTL_S = 4000
both_clients = pytest.mark.parametrize("connect", [Client, bridge.connect], ids=["blocking", "asyncio"])


class Path:
    """Copies bytes between clients and a node. It can drop those of each direction, and then keeps its connections."""

    def __init__(self, node: str) -> None:
        self.drops_requests = False
        self.drops_responses = False
        self._node = node
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets = [self._listener]
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self) -> None:
        self.drops_requests = self.drops_responses = True

    def close(self) -> None:
        for it in self._sockets:
            with suppress(OSError):
                it.shutdown(socket.SHUT_RDWR)
            it.close()

    def _accept(self) -> None:
        host, port = self._node.split(":")
        with suppress(OSError):
            while True:
                client, node = self._listener.accept()[0], socket.create_connection((host, int(port)))
                self._sockets += [client, node]
                for arguments in (client, node, "drops_requests"), (node, client, "drops_responses"):
                    threading.Thread(target=self._copy, args=arguments, daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket, switch: str) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if not getattr(self, switch):
                    sink.sendall(data)
            if not getattr(self, switch):
                sink.shutdown(socket.SHUT_WR)


@pytest.fixture(autouse=True)
def no_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("_calls.ATTEMPT_S", "_watch.SILENCE_S", "_waiter.JOIN_S", "_waiter.SILENCE_S"):
        monkeypatch.setattr(f"synod.{name}", LONG_S)


@pytest.fixture
def path(shared: Cluster) -> Iterator[Path]:
    with closing(Path(shared.endpoints[0])) as path:
        yield path


def monitor(monkeypatch: pytest.MonkeyPatch) -> None:
    """Until this call, a slow machine can't make the client leave its first endpoint."""
    monkeypatch.setattr("synod._silence.QUIET_S", QUIET_S)


@both_clients
@pytest.mark.parametrize("direction", ["drops_requests", "drops_responses"])
def test_a_write_leaves_a_silent_node_and_counts_once(
    path: Path, shared: Cluster, key: bytes, connect: Any, direction: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ThreadPoolExecutor() as pool, connect([path.address, *shared.endpoints], timeout=LONG_S) as client:
        assert client.incr(key) == 1
        setattr(path, direction, True)
        monitor(monkeypatch)
        assert pool.submit(client.incr, key).result(TIMEOUT_S) == 2
        assert client.get(key) == b"2"


def test_a_write_waits_for_no_further_silent_node(shared: Cluster, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        paths = [stack.enter_context(closing(Path(shared.endpoints[0]))) for _ in range(4)]
        client = stack.enter_context(Client([*(it.address for it in paths), *shared.endpoints], timeout=LONG_S))
        client.incr(key)
        for node in client._caller.transport.nodes.all[1:]:
            node.ping_s = LONG_S
        for path in paths:
            path.cut()
        monkeypatch.setattr("synod._routes.SLOW_S", 0)
        monitor(monkeypatch)
        assert pool.submit(client.incr, key).result(TIMEOUT_S) == 2


def test_a_watch_leaves_a_silent_node_and_misses_nothing(
    path: Path, shared: Cluster, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client([path.address, *shared.endpoints], timeout=LONG_S) as watcher, watcher.watch(key) as watch:
        path.cut()
        client.batch(synod.Batch().incr(key).incr(key))
        monitor(monkeypatch)
        assert [next_event(watch).value for _ in range(2)] == [b"1", b"2"]


def test_a_waiter_leaves_a_silent_node(
    path: Path, shared: Cluster, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ThreadPoolExecutor() as pool, Client([path.address, *shared.endpoints], timeout=LONG_S) as waiter:
        with client.lock(key, ttl=TTL_S, wait=0):
            until(lambda: not _waiter._places)
            waiting = pool.submit(waiter.lock, key, ttl=TTL_S)
            until(lambda: any(place.is_queued for place in _waiter._places.copy()))
            path.cut()
        monitor(monkeypatch)
        assert waiting.result(TIMEOUT_S).release()


def test_a_call_stays_at_a_slow_node_that_answers_checks(
    relay: Relay, shared: Cluster, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    relay.broken["Incr"] = Fault(hangs=True)
    monkeypatch.setattr("synod._silence.PING_S_MIN", LONG_S)
    monkeypatch.setattr("synod._silence._PING_S_MAX", LONG_S)
    with ThreadPoolExecutor() as pool, Client([relay.address, *shared.endpoints], timeout=LONG_S) as client:
        client._caller.transport.nodes.all[0].ping_s = LONG_S
        monitor(monkeypatch)
        write = pool.submit(client.incr, key)
        until(lambda: relay.count("Check") >= 2 and relay.writes)
        assert not write.done()
        assert len(relay.writes) == 1


def test_a_call_stays_while_no_node_answers_and_its_checks_get_more_time(
    shared: Cluster, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        first, second = (stack.enter_context(closing(Path(shared.endpoints[0]))) for _ in range(2))
        client = stack.enter_context(Client([first.address, second.address], timeout=LONG_S))
        client.incr(key)
        nodes = client._caller.transport.nodes.all
        first.cut()
        second.cut()
        write = pool.submit(client.incr, key)
        monitor(monkeypatch)
        until(lambda: all(node.ping_s > PING_S_MIN for node in nodes))
        assert not nodes[0].is_avoided
        second.drops_requests = second.drops_responses = False
        assert write.result(TIMEOUT_S) == 2


def test_the_timeout_with_which_a_watch_connects_grows(
    relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._watch.ATTEMPT_S", 1e-6)
    with Client(relay.address, timeout=TIMEOUT_S) as client, client.watch(key) as watch:
        client.incr(key)
        assert next_event(watch).value == b"1"


def test_an_idle_client_is_not_monitored(
    path: Path, shared: Cluster, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client([path.address, *shared.endpoints], timeout=TIMEOUT_S) as client:
        client.get(key)
        monkeypatch.setattr("synod._silence.now", lambda: now() + TIMEOUT_S)
        until(lambda: not client._caller.transport.is_monitored and not _silence._running.locked())
