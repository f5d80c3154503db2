"""Sessions, which let the cluster execute a retried write only once.

A session carries one write at a time, so a stuck write delays no other. All clients of a process share the pool,
because a shard has room for only 100,000 sessions an hour.
"""

import os
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from .generated import synod_pb2 as pb

# The id and next sequence number of each idle session. A deque's append and pop are atomic.
_idle: deque[tuple[bytes, int]] = deque()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_idle.clear)


@contextmanager
def borrow() -> Iterator[pb.Session]:
    """Lends a session for all attempts of one write. The number is used up even if the write is interrupted."""
    try:
        client, sequence = _idle.pop()
    except IndexError:
        client, sequence = os.urandom(16), 1
    try:
        yield pb.Session(client=client, sequence=sequence, ack_through=sequence - 1)
    finally:
        _idle.append((client, sequence + 1))
