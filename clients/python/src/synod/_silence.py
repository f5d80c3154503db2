"""Ends the calls at a node that has gone silent, so that they continue at another node within about a second.

A timeout can't tell a slow call from a lost one. So a node whose calls have no answer gets a health check on a
separate connection, where it waits behind no transfer. Its calls end only if it misses that check while another node
answers. A wrong verdict costs one attempt: a write keeps its session, a watch its cursor, and a waiter its ticket.

One thread monitors all clients of the process, and only while they make calls.
"""

import math
import threading
import weakref
from functools import partial
from operator import attrgetter
from typing import Protocol

from ._clock import now
from ._routes import HEAD_START_S, PING_S_MIN, Connection, Node, Nodes
from ._threads import Flag, has_eventlet, try_start

# Time without an answer after which a node with calls in progress is checked. It exceeds most elections.
QUIET_S = 0.4
# Maximum timeout of a check. It covers a TLS handshake over a round trip of a second.
_PING_S_MAX = 4.0
# Pause between two looks at the clients.
_TICK_S = 0.1
# Time after the last answer at which a client is no longer monitored. Its next call may then have to start the thread.
_IDLE_S = 2.0


class Client(Protocol):
    """The connections of a client."""

    nodes: Nodes
    closed: Flag
    is_monitored: bool

    def list_connections(self, node: Node) -> list[Connection]: ...

    def ping(self, node: Node, timeout: float) -> bool: ...

    def abandon(self, node: Node) -> None: ...


_clients: set[weakref.ref[Client]] = set()
# The thread holds it while it runs. Nobody waits for it.
_running = threading.Lock()


def monitor(client: Client) -> None:
    """The client has just begun a call. Without a thread, its calls have only their timeouts."""
    if has_eventlet():
        return
    client.is_monitored = True
    _clients.add(weakref.ref(client))
    if not (_running.locked() or try_start("synod-silence", _run)):
        client.is_monitored = False
        _clients.discard(weakref.ref(client))


def _run() -> None:
    # A client that is added just before the release starts no thread, so this one looks again.
    while _clients and _running.acquire(blocking=False):
        try:
            while _clients:
                Flag().wait(_TICK_S)
                for reference in _clients.copy():
                    _look_at(reference)
        finally:
            _running.release()


def _look_at(reference: weakref.ref[Client]) -> None:
    client = reference()
    if client is None or client.closed.is_set():
        _clients.discard(reference)
        return
    for node in client.nodes.all:
        if not node.is_examined and now() - _find_quiet_start(client, node) >= QUIET_S:
            node.is_examined = True
            if not try_start("synod-ping", partial(_examine, client, node)):
                node.is_examined = False
    if _is_idle(client):
        _clients.discard(reference)
        client.is_monitored = False
        # A call that has begun meanwhile relies on this thread.
        if not _is_idle(client):
            monitor(client)


def _is_idle(client: Client) -> bool:
    connections = (it for node in client.nodes.all for it in client.list_connections(node))
    return not any(it.calls or now() - it.answered_at < _IDLE_S for it in connections)


def _find_quiet_start(client: Client, node: Node) -> float:
    """Returns the time since which calls have waited for the node without any answer, or infinity if none waits."""
    connections = client.list_connections(node)
    waiting_since = min((began for it in connections for began in it.calls[:1]), default=math.inf)
    return max([waiting_since, *(it.answered_at for it in connections)])


def _examine(client: Client, node: Node) -> None:
    """Runs until the node answers, its calls have ended, or another node has answered."""
    began = now()

    def is_silent() -> bool:
        return not client.closed.is_set() and _find_quiet_start(client, node) <= began

    def compare_with(other: Node) -> None:
        while is_silent():
            if _answers(client, other) and is_silent():
                client.abandon(node)

    try:
        if _answers(client, node):
            return
        # The nodes that have missed checks come last.
        others = sorted((it for it in client.nodes.all if it is not node), key=attrgetter("ping_s"))
        assert others, "a client with one endpoint isn't monitored"
        for other in others:
            if not is_silent():
                return
            if not try_start("synod-ping", partial(compare_with, other)):
                compare_with(other)
            Flag().wait(HEAD_START_S)
        while is_silent():
            Flag().wait(_TICK_S)
    finally:
        node.is_examined = False


def _answers(client: Client, node: Node) -> bool:
    """Checks a node. The timeout doubles after a failure, and follows the duration of a success."""
    began = now()
    timeout = node.ping_s
    if client.ping(node, timeout):
        node.ping_s = min(max(2 * (now() - began), PING_S_MIN), _PING_S_MAX)
        return True
    node.ping_s = min(2 * timeout, _PING_S_MAX)
    node.silent_at = now()
    # A node that refuses new connections may still answer on the old ones.
    Flag().wait(began + timeout - now())
    return False
