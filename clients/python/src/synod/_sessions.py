"""Sessions, which let the cluster execute a retried write only once.

A session carries one write at a time, so a stuck write delays no other. All clients of a process share the pool,
because a shard has room for only 100,000 sessions an hour.
"""

import itertools
import os
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from .generated import synod_pb2 as pb


class Session:
    """A random id, and the sequence numbers of its writes."""

    def __init__(self) -> None:
        self._client = os.urandom(16)
        self._sequences = itertools.count(1)

    def begin_write(self) -> pb.Session:
        """Uses up a number for all attempts of one write, which acknowledges the earlier writes."""
        sequence = next(self._sequences)
        return pb.Session(client=self._client, sequence=sequence, ack_through=sequence - 1)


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


@contextmanager
def borrow() -> Iterator[Session]:
    session = take()
    try:
        yield session
    finally:
        give_back(session)
