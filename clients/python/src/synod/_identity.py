"""Keeps a client in one cluster and timeline (P15).

The two clusters of a mirror count as one. They share an id, which is that of the first primary. A failover may lose
writes, so it begins a new timeline. A client may move to a newer timeline only until a primary has greeted it.
"""

from ._errors import Error, Outcome, PreconditionError, UnavailableError
from ._streams import Metadata
from .generated import synod_pb2 as pb

CLUSTER_KEY = "synod-cluster"
TIMELINE_KEY = "synod-timeline"
_FAILED_OVER = "the mirror has failed over, and may lack writes that this client has seen: create a new client"
_FOREIGN = "another cluster answers here, perhaps a restored one: check the endpoints, and create a new client"
_UNPROVEN = "this node hasn't shown that it belongs to the mirror: check the endpoints, and the health of its cluster"
_SECONDARY = "this cluster isn't the primary of its mirror: use the endpoints of both clusters"


class Identity:
    """The cluster and the timeline of a client. The transport's mutex guards its changes."""

    def __init__(self) -> None:
        # The id of the mirror, or else of the cluster. It is empty until `choose`.
        self.id = b""
        # It stays set, so that the client never returns to an old primary that is still running.
        self.has_failed_over = False
        self._clusters: set[bytes] = set()
        self._has_mirror = False
        self._timeline: int | None = None
        self._newest_timeline = 0

    @property
    def metadata(self) -> Metadata:
        """Lets a node refuse each call that is meant for another cluster or timeline."""
        cluster = ((CLUSTER_KEY, self.id.hex()),) if self.id else ()
        return cluster if self._timeline is None else (*cluster, (TIMELINE_KEY, str(self._timeline)))

    def choose(self, hellos: dict[str, pb.Hello]) -> None:
        """Takes the cluster and the newest timeline of the endpoints that have answered. Fails unless they agree."""
        # A node that has just started may not know the mirror of its cluster yet.
        mirrors = {hello.cluster: hello.mirror.pair for hello in hellos.values() if hello.mirror.pair}
        if mirrors:
            # The others count as silent.
            decided = {hello.cluster for hello in hellos.values() if knows_role(hello)} | set(mirrors.values())
            hellos = {address: hello for address, hello in hellos.items() if hello.cluster in decided}
        addresses = {mirrors.get(hello.cluster, hello.cluster): address for address, hello in hellos.items()}
        if len(addresses) > 1:
            listed = " and ".join(sorted(addresses.values()))
            raise PreconditionError("ANOTHER_CLUSTER", f"{listed} belong to unrelated clusters: correct the endpoints")
        self._clusters = {hello.cluster for hello in hellos.values()}
        self._newest_timeline = max(hello.mirror.timeline for hello in hellos.values())
        self._has_mirror = bool(mirrors)
        (self.id,) = addresses

    def admit(self, address: str, hello: pb.Hello) -> None:
        """Fails unless the node with this hello may serve the client."""
        assert self.id, "all endpoints are asked before one is used"
        role = hello.mirror
        if hello.cluster not in self._clusters and (role.pair or hello.cluster) != self.id:
            if self._has_mirror and not knows_role(hello):
                raise UnavailableError("UNAVAILABLE", f"{address}: {_UNPROVEN}")
            raise _foreign_error(address)
        self._has_mirror |= bool(role.pair)
        self._clusters.add(hello.cluster)
        self.id = role.pair or self.id
        if self._timeline is not None and role.timeline > self._timeline:
            self.has_failed_over = True
        self.check()
        self._newest_timeline = max(self._newest_timeline, role.timeline)
        if role.timeline < self._newest_timeline or (role.pair and not role.primary):
            raise UnavailableError("NOT_PRIMARY", f"{address}: {_SECONDARY}")
        if role.pair:
            self._timeline = role.timeline

    def adopt_timeline(self, timeline: int) -> None:
        """Keeps the timeline of the first response. Calls that began before it had none, so no node checked them."""
        if self._timeline is None:
            self._timeline = timeline
            self._newest_timeline = max(self._newest_timeline, timeline)
        elif timeline != self._timeline:
            self.has_failed_over = True
            self.check(Outcome.UNKNOWN)

    def check(self, outcome: Outcome = Outcome.NOT_EXECUTED) -> None:
        """Fails after a failover."""
        if self.has_failed_over:
            raise PreconditionError("ANOTHER_CLUSTER", _FAILED_OVER, outcome)


def knows_role(hello: pb.Hello) -> bool:
    """Whether a hello shows if its cluster has a mirror.

    The shards store the role, so its absence proves nothing unless the node is in a group with shards and a leader.
    """
    return bool(hello.mirror.pair) or knows_leader(hello)


def knows_leader(hello: pb.Hello) -> bool:
    """Whether the node is in a group with shards and a leader."""
    groups = (group for group in hello.routing.groups if group.leader and group.id in hello.routing.owners)
    return any(it.node == hello.node for group in groups for it in group.members)


def _foreign_error(address: str) -> Error:
    error = PreconditionError("ANOTHER_CLUSTER", f"{address}: {_FOREIGN}")
    error._is_foreign = True
    return error
