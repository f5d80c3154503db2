"""Sessions, which let the cluster execute a retried write only once (P9).

Each shard remembers a session for an hour, so all clients, threads and tasks of a process share a few. A write holds a
ticket with its numbers until it has a result, or its caller gives up. These rules keep the sharing safe:

1. No number is used twice. A forked child has new sessions, and so has a process that wakes from a memory image.
2. A write acknowledges only numbers whose tickets are closed, so a shard keeps each reply that a retry may ask for.
3. All attempts of a write carry the same numbers and time, unless each one so far was certainly not executed.

These rules keep a stuck write from delaying others. The client doesn't know the shard of a key, so they treat all
writes as if they had one shard:

4. A write begins at most `WINDOW` numbers above the acknowledged ones. Otherwise it takes another session.
5. Transactions whose replies may be large don't share a session with other open writes, since they can fill it.

No lock guards a session, because a signal handler may interrupt a write, and then write or wait for other threads.
Rules 1 to 4 need only that single operations of counters and dictionaries are atomic. A race may break rule 5, and a
second interruption may leave a ticket open. Neither lets a write run twice.
"""

from __future__ import annotations

import hashlib
import itertools
import os
import time

from ._clock import now
from .generated import synod_pb2 as pb

# Maximum number of replies that a shard stores for a session, as in the nodes.
WINDOW = 1024
# Maximum size of a reply that isn't worth an acknowledgement of its own, as in the nodes. A full window of them is
# within the 16 MiB that a shard stores for a session.
SMALL_REPLY_BYTES_MAX = 12 << 10
# Size of the replies behind an open write at which a session takes no more transactions. It is half of a shard's limit.
_WAITING_BYTES_MAX = 8 << 20
# Number of sessions over which concurrent writes spread if they need an early acknowledgement.
_SPREAD = 4
# Factor by which a transaction takes more numbers each time that it moves. After two moves, it has a window to itself.
_MOVE_FACTOR = 32
# A process may be one of many copies of a memory image if it hasn't written for this long, or if the time of day has
# jumped by this much. The sessions that follow such pauses take at most 13 entries in a shard.
_IDLE_S_MAX = 300
_JUMP_S_MAX = 1


class Session:
    """A random id, and the state of its sequence numbers."""

    def __init__(self) -> None:
        # Copies of a memory image may get the same random bytes.
        self.client = hashlib.sha256(os.urandom(16) + b"%d %d" % (time.time_ns(), os.getpid())).digest()[:16]
        # All numbers up to this one are closed. It only grows.
        self.ack_through = 0
        # The highest number whose reply is large or unknown.
        self.last_large = 0
        self._sequences = itertools.count(1)
        # The closed numbers above `ack_through`, each with its share of a reply's size.
        self._closed: dict[int, int] = {}
        # These two only guide the choice of a session, so they may be out of date.
        self._last = 0
        self._serves_large = False

    @property
    def load(self) -> int:
        """Number of places that are taken in the window."""
        return max(self._last - self.ack_through, 0)

    def may_join(self, count: int, *, may_be_large: bool) -> bool:
        """Whether a write fits beside the open ones."""
        if self.load + count > WINDOW or may_be_large != self._serves_large:
            return False
        return self.last_large <= self.ack_through or sum(self._closed.copy().values()) < _WAITING_BYTES_MAX

    def try_open(self, count: int, *, may_be_large: bool = False) -> Ticket | None:
        """Takes consecutive numbers. Returns `None` if they don't fit into the window."""
        assert 0 < count <= WINDOW, "a ticket fits into an empty window"
        self._serves_large = may_be_large
        ticket = Ticket(self)
        try:
            self._fill(ticket, count)
            first = ticket.sequences[0]
            last = ticket.sequences[-1]
            if last - first < count and last - ticket.ack_through <= WINDOW:
                return ticket
            ticket.close()
        except BaseException:
            ticket.close()
            raise
        return None

    def stamp_acknowledgement(self, stamp: pb.Session) -> None:
        """Numbers a request that only reads. It needs no room, and a later acknowledgement may overtake it."""
        ticket = Ticket(self)
        try:
            self._fill(ticket, 1)
            ticket.stamp(stamp)
        finally:
            ticket.close()

    def _fill(self, ticket: Ticket, count: int) -> None:
        # One step takes the numbers and records them, so an interruption loses none.
        ticket.sequences.extend(itertools.islice(self._sequences, count))
        self._last = ticket.sequences[-1]
        ticket.ack_through = self.ack_through
        assert ticket.ack_through < ticket.sequences[0], "P9: no open write is acknowledged"

    def _record(self, sequences: list[int], reply_bytes: int) -> None:
        if reply_bytes > SMALL_REPLY_BYTES_MAX:
            self.last_large = max(self.last_large, sequences[0])
        size = reply_bytes // len(sequences)
        for sequence in sequences:
            self._closed[sequence] = size

    def _advance(self) -> None:
        while (following := self.ack_through + 1) in self._closed:
            # Only the thread that removes a number advances to it. No call lets an interruption come between the two.
            try:
                del self._closed[following]
            except KeyError:
                return
            self.ack_through = following


class Ticket:
    """The numbers of a write or a batch. Its owner closes it twice, since an interruption may stop the first time."""

    __slots__ = ("_is_open", "ack_through", "sequences", "session")

    def __init__(self, session: Session) -> None:
        self.session = session
        self.sequences: list[int] = []
        self.ack_through = 0
        self._is_open = True

    def stamp(self, stamp: pb.Session) -> None:
        assert self._is_open, "P9: a closed ticket may be acknowledged already"
        stamp.client = self.session.client
        stamp.sequence = self.sequences[0]
        stamp.ack_through = self.ack_through

    def may_be_crowded_out(self) -> bool:
        """Whether the large replies of other writes may fill the session."""
        return len(self.sequences) < WINDOW and self.session.last_large > self.ack_through

    def move(self) -> None:
        """Continues with more room in another session. The caller knows that no attempt was executed (rule 3)."""
        count = min(len(self.sequences) * _MOVE_FACTOR, WINDOW)
        self.close()
        other = writes.open(count, may_be_large=True, avoided=self.session)
        self.session = other.session
        self.sequences = other.sequences
        self.ack_through = other.ack_through
        self._is_open = True

    def close(self, reply_bytes: int = 0) -> None:
        """Lets later writes acknowledge this one. An attempt that is still on its way then runs once or never."""
        if self._is_open and self.sequences:
            self.session._record(self.sequences, reply_bytes)
        self._is_open = False
        self.session._advance()


class Pool:
    """Sessions in the order of their creation. Writes prefer the first ones, so the others expire in the shards."""

    def __init__(self, spread: int) -> None:
        self.sessions: list[Session] = []
        self._spread = spread
        self._used_at = (now(), time.time())

    def open(self, count: int, *, may_be_large: bool = False, avoided: Session | None = None) -> Ticket:
        self._forget_if_copied()
        spread = _SPREAD if may_be_large else self._spread
        while True:
            session = self._choose(count, spread, avoided, may_be_large=may_be_large)
            if session is None:
                session = Session()
                self.sessions.append(session)
            if ticket := session.try_open(count, may_be_large=may_be_large):
                return ticket

    def _forget_if_copied(self) -> None:
        """A shard would take the writes of two copies for retries of each other. Open tickets keep their sessions."""
        (last, last_of_day), used_at = self._used_at, (now(), time.time())
        idle_s = used_at[0] - last
        if idle_s > _IDLE_S_MAX or abs(used_at[1] - last_of_day - idle_s) > _JUMP_S_MAX:
            self.sessions.clear()
        self._used_at = used_at

    def _choose(self, count: int, spread: int, avoided: Session | None, *, may_be_large: bool) -> Session | None:
        """Returns the least loaded one of the first `spread` sessions with room, or `None` if a new one is better."""
        best = None
        best_load = WINDOW
        left = spread
        for session in self.sessions:
            if session is avoided:
                continue
            load = session.load
            if not load:
                return session
            if not session.may_join(count, may_be_large=may_be_large):
                continue
            if load < best_load:
                best = session
                best_load = load
            left -= 1
            if not left:
                break
        return best if len(self.sessions) >= spread else None


class Pin:
    """The session of a lock. The lock keeps it, because its shard may have no room for another one later."""

    def __init__(self) -> None:
        self._last: Ticket | None = None
        self._is_fixed = False

    def open(self) -> Ticket:
        """A full window doesn't delay a renewal: that one takes another session."""
        ticket = self._last.session.try_open(1) if self._last else None
        ticket = ticket or _locks.open(1)
        if not self._is_fixed:
            self._last = ticket
        return ticket

    def fix(self) -> None:
        """Keeps the session of the last write, which has taken the lock."""
        self._is_fixed = True

    def has_written(self) -> bool:
        return self._last is not None

    def may_acknowledge(self) -> bool:
        """Whether the next write acknowledges the last claim, which then can't succeed later."""
        return self._last is None or self._last.session.ack_through >= self._last.sequences[0]


writes = Pool(spread=1)
# Locks have their own sessions, so that other writes never fill their windows.
_locks = Pool(spread=_SPREAD)


def forget_all() -> None:
    writes.sessions.clear()
    _locks.sessions.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=forget_all)
