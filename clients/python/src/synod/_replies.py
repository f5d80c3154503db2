"""Tracks the replies with values that shards store for this process. They count towards the store's memory limit.

Only a transaction that writes has such a reply. It is in the shard of the transaction's first key.
"""

import weakref
from collections import deque
from collections.abc import Hashable
from contextlib import suppress
from dataclasses import dataclass

from ._sessions import SMALL_REPLY_BYTES_MAX, Session, Ticket
from .generated import synod_pb2 as pb

# Assumed size of a reply that didn't arrive. It counts as large.
UNKNOWN_BYTES = SMALL_REPLY_BYTES_MAX + 1
# Maximum memory of a result in a shard, apart from its value.
_RESULT_BYTES = 48
# Maximum size of a reply that isn't even acknowledged at the end of its client. Most clients so close without a call.
_TINY_BYTES_MAX = 1 << 10
# Maximum number of replies that a closing client acknowledges. Later writes have probably acknowledged the older ones.
_RECENT_MAX = 1024


@dataclass(eq=False)
class Reply:
    """A stored reply. Any request with this first key reaches its shard."""

    session: Session
    sequence: int
    key: bytes
    is_acknowledged: bool = False

    def is_due(self) -> bool:
        """An acknowledgement covers all lower numbers, so it must wait for their writes."""
        return not self.is_acknowledged and self.sequence <= self.session.ack_through


class Replies:
    """The replies of all clients with the same endpoints and credentials. One's write may delay another's reply."""

    def __init__(self) -> None:
        self._large: set[Reply] = set()
        self._recent: deque[Reply] = deque(maxlen=_RECENT_MAX)

    def add(self, ticket: Ticket, request: pb.TxnRequest, size: int) -> None:
        if size <= _TINY_BYTES_MAX:
            return
        reply = Reply(ticket.session, ticket.sequences[0], find_first_key(request))
        self._recent.append(reply)
        if size > SMALL_REPLY_BYTES_MAX:
            self._large.add(reply)

    def has_large(self) -> bool:
        return bool(self._large) and any(reply.is_due() for reply in self._large.copy())

    def take_large(self) -> list[Reply]:
        """Returns each large reply once, as soon as it is due. If its acknowledgement fails, `take_all` has it too."""
        taken = []
        for reply in self._large.copy():
            if reply.is_due():
                with suppress(KeyError):
                    self._large.remove(reply)
                    taken.append(reply)
        return taken

    def take_all(self) -> list[Reply]:
        """Returns all replies that are due, the large ones first."""
        taken = dict.fromkeys(self.take_large())
        with suppress(IndexError):
            for _ in range(len(self._recent)):
                reply = self._recent.popleft()
                if reply.is_due():
                    taken[reply] = None
                elif not reply.is_acknowledged:
                    self._recent.append(reply)
        return list(taken)


_by_user: weakref.WeakValueDictionary[Hashable, Replies] = weakref.WeakValueDictionary()


def find(user: Hashable) -> Replies:
    """`user` stands for the endpoints and the credentials of a client."""
    return _by_user.setdefault(user, Replies())


def is_stored(request: pb.TxnRequest) -> bool:
    """Whether a transaction may write. The retry of any other one runs again."""
    return bool(request.expiries) or not all(it.HasField("get") for it in (*request.then, *request.otherwise))


def may_be_large(request: pb.TxnRequest) -> bool:
    """Whether a transaction stores its reply, and that has values or many results."""
    kinds = [operation.WhichOneof("op") for operation in (*request.then, *request.otherwise)]
    reads = kinds.count("get")
    if reads == len(kinds) and not request.expiries:
        return False
    return reads > 0 or len(kinds) * _RESULT_BYTES > SMALL_REPLY_BYTES_MAX


def measure(response: pb.TxnResponse) -> int:
    """Returns at least the memory that the results take in a shard."""
    return response.ByteSize() + len(response.results) * _RESULT_BYTES


def find_first_key(request: pb.TxnRequest) -> bytes:
    """Follows the order of the nodes: conditions, expiries, and then the operations of both branches."""
    if request.compares:
        return request.compares[0].key
    if request.expiries:
        return request.expiries[0].key
    if not (request.then or request.otherwise):
        return b""
    operation = (request.then or request.otherwise)[0]
    fields = getattr(operation, operation.WhichOneof("op"))
    return fields if isinstance(fields, bytes) else bytes(fields.key)
