"""Sessions, which let the cluster execute a retried write only once.

A session carries one write or batch at a time, so a stuck one delays no other. All clients of a process share the
pool, because a shard has room for only 100,000 sessions an hour.
"""

import itertools
import os
from collections import deque

from .generated import synod_pb2 as pb


class Session:
    """A random id, and the sequence numbers of its writes."""

    def __init__(self) -> None:
        self._client = os.urandom(16)
        self._sequences = itertools.count(1)

    def begin_writes(self, session: pb.Session, count: int) -> None:
        """Uses up numbers for all attempts of `count` writes, and sets the first. It acknowledges earlier writes."""
        sequence = next(self._sequences)
        for _ in range(1, count):
            next(self._sequences)
        session.client = self._client
        session.sequence = sequence
        session.ack_through = sequence - 1


# A deque's append and pop are atomic.
_idle: deque[Session] = deque()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_idle.clear)


def take() -> Session:
    try:
        return _idle.pop()
    except IndexError:
        return Session()


def give_back(session: Session) -> None:
    _idle.append(session)
