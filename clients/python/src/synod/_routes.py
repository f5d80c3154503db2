"""Chooses the node for each attempt.

A failure moves only the call that has failed, because the cause may be its group, its size or its deadline. A thread
stays at the node that last served it. All threads leave a node that is silent, or that serves nobody while another
does. No lock guards this state: a lost update costs at most one attempt.
"""

import enum
import math
import threading
import weakref
from collections import deque
from dataclasses import dataclass, field

import grpc

from ._clock import now
from ._errors import AccessError, ClosedError, Error, UnavailableError

# Time for which retries try a silent node last. It exceeds a round of attempts, which renews it.
_SILENT_S = 10
# Size above which a request is large. It then takes a millisecond on a link of 1 Gbit/s.
_SMALL_BYTES_MAX = 128 << 10
# Number of calls in progress at which a connection is crowded. A node executes 288 of them at once.
_CROWD_CALLS = 200
# Minimum age of a crowded connection that is replaced. Many calls that aren't stuck then cause few handshakes.
_CROWD_S = 0.25
# Minimum time that it takes to stop a node, and to start one of another cluster at its address.
_REPLACEMENT_S_MIN = 0.2
# Maximum number of endless calls on a connection. A proxy may hold back further ones (RFC 9113, section 6.5.2).
_ENDLESS_CALLS_MAX = 100
# Minimum timeout of the check whether a node is silent. TCP can repeat a lost packet within it.
PING_S_MIN = 0.6
# Time without service after which a call can't afford to try the other nodes in turn. It exceeds most elections.
SLOW_S = 0.4
# Time after which a check or a search also asks the next node, since any number of nodes may be silent.
HEAD_START_S = 0.1
# The codes of attempts at a node that is cut off from the client, or from the other nodes.
_NETWORK_CODES = ("UNAVAILABLE", "TIMEOUT", "NO_LEADER", "NOT_LEADER")


class Lane(enum.Enum):
    """Each lane has its own connection to a node, since calls share a connection's buffers and its limit of calls."""

    FIRST = enum.auto()
    LARGE = enum.auto()
    RETRY = enum.auto()
    WATCH = enum.auto()
    WAIT = enum.auto()
    PING = enum.auto()


# The lanes of the calls that have no timeout: watches, and waits for locks.
ENDLESS_LANES = (Lane.WATCH, Lane.WAIT)


@dataclass(eq=False)
class Connection:
    """A channel to a node. Once it is replaced, it lives until its last call ends."""

    channel: grpc.Channel
    opened_at: float = field(default_factory=now)
    answered_at: float = -math.inf
    # Whether its last greeting has shown a node that may serve the client.
    is_admitted: bool = False
    # Whether its node checks the cluster that a call names, which release 0.6.0 doesn't.
    checks_cluster: bool = False
    # Whether the client has closed it, because its node was silent.
    is_abandoned: bool = False
    # One time for each call in progress. There have been calls ever since the first one. Changes of a list are atomic.
    calls: list[float] = field(default_factory=list)
    # Number of endless calls that use it, or are about to. The transport's mutex guards it.
    endless_calls: int = 0

    def needs_greeting(self) -> bool:
        """gRPC reconnects unnoticed, so another cluster may answer after a pause."""
        return not (self.is_admitted and (self.checks_cluster or now() - self.answered_at < _REPLACEMENT_S_MIN))


@dataclass(eq=False)
class Node:
    """What a client knows about an endpoint. A node may answer with an error that says that it can't serve."""

    address: str
    connections: dict[Lane, Connection] = field(default_factory=dict)
    # All connections, including replaced ones that still have calls. The transport's mutex guards it.
    opened: weakref.WeakSet[Connection] = field(default_factory=weakref.WeakSet)
    served_at: float = -math.inf
    failed_at: float = -math.inf
    silent_at: float = -math.inf
    is_avoided: bool = False
    # The timeout of the next check whether it is silent, and whether one is in progress.
    ping_s: float = PING_S_MIN
    is_examined: bool = False

    def find_connection(self, lane: Lane) -> Connection | None:
        """Returns `None` also if the lane's connection is full, or stuck calls may fill it."""
        connection = self.connections.get(lane)
        if not connection or connection.is_abandoned:
            return None
        if connection.endless_calls:
            return connection if connection.endless_calls < _ENDLESS_CALLS_MAX else None
        is_crowded = len(connection.calls) >= _CROWD_CALLS and now() - connection.opened_at >= _CROWD_S
        return None if is_crowded else connection

    def avoid(self) -> None:
        """Lets calls begin elsewhere until the node serves one. Calls in progress keep their connections."""
        self.is_avoided = True
        self.connections.clear()


class Nodes:
    """The endpoints of a client."""

    def __init__(self, addresses: list[str]) -> None:
        self.all = [Node(address) for address in addresses]
        # The node for threads that have none of their own.
        self.preferred = self.all[0]
        self.of_thread = threading.local()

    def choose(self) -> Node:
        for node in (getattr(self.of_thread, "node", self.preferred), self.preferred):
            if not node.is_avoided:
                return node
        return min(self.all, key=_rank)


class Route:
    """The way of one call, batch or watch through the nodes. `node` gets the next attempt."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self.node = self._first = nodes.choose()
        self._began = now()
        # It begins at the first failure. Only untried nodes change places, so any round of attempts reaches every node.
        self._order: deque[Node] | None = None
        self._untried_count = 0
        self._has_slow_failure = False

    def choose_lane(self, size: int) -> Lane:
        if size > _SMALL_BYTES_MAX:
            return Lane.LARGE
        return Lane.RETRY if self._order else Lane.FIRST

    def record_failure(self, error: Error) -> None:
        if may_pass_elsewhere(error):
            self._advance()
            self._has_slow_failure = error.code in _NETWORK_CODES and now() - self._began >= SLOW_S
        elif not isinstance(error, ClosedError):
            self.record_service()

    def list_candidates(self) -> list[Node]:
        """Returns the untried nodes after a slow failure, whose cause may hold for them too. Otherwise returns none."""
        return list(self._order)[: self._untried_count] if self._order and self._has_slow_failure else []

    def move_to(self, candidate: Node) -> None:
        assert self._order, "only a failed call has candidates"
        self._order.remove(candidate)
        self._order.appendleft(candidate)
        self.node = candidate
        self._has_slow_failure = False

    def record_service(self) -> None:
        node, first, nodes = self.node, self._first, self._nodes
        if node is not first and first.served_at < self._began:
            first.avoid()
        if node is not first or nodes.preferred.is_avoided:
            nodes.preferred = node
        node.is_avoided = False
        node.silent_at = -math.inf
        node.served_at = self._began = now()
        nodes.of_thread.node = self._first = node
        self._order = None

    def _advance(self) -> None:
        self.node.failed_at = now()
        if not self._order:
            others = sorted((node for node in self._nodes.all if node is not self.node), key=_rank)
            self._order = deque([self.node, *others])
            self._untried_count = len(self._order)
        self._untried_count = max(self._untried_count - 1, 0)
        self._order.rotate(-1)
        self.node = self._order[0]


def may_pass_elsewhere(error: Error) -> bool:
    """A tenant's rate is the same through every node, but new credentials and releases reach the nodes one by one."""
    if error.code == "THROTTLED":
        return False
    return isinstance(error, UnavailableError | AccessError) or error.code == "UNIMPLEMENTED" or error._is_foreign


def _rank(node: Node) -> tuple[bool, float]:
    """The oldest failure comes first, so that even calls with time for only two attempts find a node that serves."""
    return now() - node.silent_at < _SILENT_S, node.failed_at
