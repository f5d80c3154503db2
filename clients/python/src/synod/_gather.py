"""Gathers the concurrent calls of many threads into batches.

Each batch has a thread of its own, so a caller returns as soon as its result arrives.
Callers share no lock, since a signal handler may interrupt one of them and make a call itself.
"""

import threading
from collections import deque
from contextlib import suppress
from typing import Any

from google.protobuf.message import Message

from ._clock import now
from ._errors import Error, Outcome, UnavailableError
from ._exchange import OPERATIONS_MAX, Exchange
from ._routes import Lane, Node
from ._threads import Flag, try_start
from ._transport import Transport
from .generated import synod_pb2 as pb

# Maximum size of a gathered request. A larger one would delay the others.
REQUEST_BYTES_MAX = 8 << 10
# Maximum size of the requests in a batch, apart from its last one. They can't exceed a node's limit of fields.
BATCH_BYTES_MAX = 96 << 10
# Maximum time for which callers rely on a sender that hasn't begun. The caller that starts it may be interrupted.
_START_S = 0.1
# Maximum time for which a batch grows while the previous one runs. A stuck operation delays others no longer.
LINGER_S = 0.005


class _Call:
    __slots__ = ("bytes", "deadline", "done", "name", "request", "result")

    def __init__(self, name: str, request: Message, size: int, deadline: float) -> None:
        self.name = name
        self.request = request
        self.bytes = size
        self.deadline = deadline
        self.result: Any = None
        # A plain lock is much cheaper than an event.
        self.done = threading.Lock()
        self.done.acquire()

    def finish(self, result: object) -> None:
        self.result = result
        self.done.release()


class Gatherer:
    """The calls of a client that wait for the next batch to one node. All of them have the same timeout."""

    def __init__(self, transport: Transport, node: Node) -> None:
        self._transport = transport
        self._node = node
        self._queue: deque[_Call] = deque()
        self._sender_expected_until = 0.0
        self._last_ended = Flag()
        self._last_ended.set()

    def attempt(self, method: str, request: Message, size: int, timeout: float, deadline: float) -> Any:
        """Makes one attempt. Returns the response, or `None` if the caller must send the request itself."""
        self._transport.check_open()
        call = _Call(method.lower(), request, size, deadline)
        try:
            self._queue.append(call)
            if not (self._ensure_sender(timeout) and call.done.acquire(timeout=min(_START_S, timeout))):
                with suppress(ValueError):
                    self._queue.remove(call)
                    return None
                if not call.done.acquire(timeout=max(deadline - now(), 0)):
                    raise UnavailableError("TIMEOUT", "no answer in time", Outcome.UNKNOWN)
        except BaseException:
            # Otherwise the sender of a much later call might take this one.
            with suppress(ValueError):
                self._queue.remove(call)
            raise
        if isinstance(call.result, Error):
            raise call.result
        return call.result

    def _ensure_sender(self, timeout: float, *, waits: bool = True) -> bool:
        """Returns `False` if the process can't start a thread. A second sender is harmless."""
        if now() >= self._sender_expected_until:
            self._sender_expected_until = now() + _START_S
            if not try_start("synod-batch", lambda: self._send(timeout, waits)):
                self._sender_expected_until = 0.0
                return False
        return True

    def _send(self, timeout: float, waits: bool) -> None:
        if waits:
            self._last_ended.wait(LINGER_S)
        ended = self._last_ended = Flag()
        self._sender_expected_until = 0.0
        calls = self._take()
        if self._queue:
            self._ensure_sender(timeout, waits=False)
        if calls:
            self._exchange(calls, timeout)
        ended.set()

    def _exchange(self, calls: list[_Call], timeout: float) -> None:
        try:
            request = pb.BatchRequest()
            add = request.operations.add
            for call in calls:
                add(**{call.name: call.request})
            exchange = Exchange(self._transport, self._node, request, lambda at, it: calls[at].finish(it))
            exchange.run(Lane.FIRST, timeout, calls[-1].deadline - now())
        except Exception as failure:
            # Each caller retries with a unary call, which raises the error if it persists.
            for call in calls:
                if call.result is None:
                    call.finish(UnavailableError("UNAVAILABLE", f"the batch failed: {failure!r}", Outcome.UNKNOWN))

    def _take(self) -> list[_Call]:
        calls: list[_Call] = []
        size = 0
        with suppress(IndexError):
            while len(calls) < OPERATIONS_MAX and size < BATCH_BYTES_MAX:
                calls.append(self._queue.popleft())
                size += calls[-1].bytes
        return calls
