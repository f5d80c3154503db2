"""Chooses the node for each attempt.

A failure moves only the call that has failed, because the cause may be its group, its size or its deadline. A thread
stays at the node that last served it. All threads leave a node that is silent, or that serves nobody while another
does. No lock guards this state: a lost update costs at most one attempt.
"""

import enum
import math
import threading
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


class Lane(enum.Enum):
    """Each lane has its own connection to a node, since calls share a connection's buffers and its limit of calls."""

    FIRST = enum.auto()
    LARGE = enum.auto()
    RETRY = enum.auto()
    WATCH = enum.auto()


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
    # One item for each call in progress. Changes of a list are atomic.
    calls: list[None] = field(default_factory=list)

    def needs_greeting(self) -> bool:
        """gRPC reconnects unnoticed, so another cluster may answer after a pause."""
        return not (self.is_admitted and (self.checks_cluster or now() - self.answered_at < _REPLACEMENT_S_MIN))


@dataclass(eq=False)
class Node:
    """What a client knows about an endpoint. A node may answer with an error that says that it can't serve."""

    address: str
    connections: dict[Lane, Connection] = field(default_factory=dict)
    served_at: float = -math.inf
    failed_at: float = -math.inf
    silent_at: float = -math.inf
    is_avoided: bool = False

    def find_connection(self, lane: Lane) -> Connection | None:
        """Returns `None` also if stuck calls may fill the lane's connection. Watches don't count at the node."""
        connection = self.connections.get(lane)
        if not connection or lane is Lane.WATCH:
            return connection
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
        # It is fixed at the first failure, so that any round of attempts reaches every node.
        self._order: deque[Node] | None = None

    def choose_lane(self, size: int) -> Lane:
        if size > _SMALL_BYTES_MAX:
            return Lane.LARGE
        return Lane.RETRY if self._order else Lane.FIRST

    def record_failure(self, error: Error) -> None:
        if may_pass_elsewhere(error):
            self._advance()
        elif not isinstance(error, ClosedError):
            self.record_service()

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
