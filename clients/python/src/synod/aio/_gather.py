"""Gathers the attempts of many tasks into batches. Each batch has a thread, and each task gets its result at once."""

import asyncio
import math
from collections import deque
from typing import Any, NamedTuple

from google.protobuf.message import Message

from .._clock import now
from .._errors import Outcome, UnavailableError
from .._exchange import OPERATIONS_MAX, Exchange
from .._gather import BATCH_BYTES_MAX, LINGER_S
from .._routes import Lane, Node
from .._threads import try_start
from .._transport import Transport
from ..generated import synod_pb2 as pb
from ._threads import call_in, settle

# Maximum ratio of the timeouts in a batch. It has the shortest, so the other attempts may end that much earlier.
_TIMEOUT_RATIO = 1.25
# Timeouts below this count as equal, since no attempt succeeds within them.
_TIMEOUT_S_MIN = 1e-4
# Maximum number of tasks that one turn of the event loop wakes. They take a few milliseconds together.
_RESULTS_PER_TURN = 128


class Call(NamedTuple):
    """An attempt. Its result is the response, or `None` if the task must send the request itself."""

    name: str
    request: Message
    size: int
    timeout: float
    deadline: float
    result: asyncio.Future[Any]


class _Group(NamedTuple):
    """The properties that the calls of a batch share."""

    transport: Transport
    node: Node
    lane: Lane
    timeout_class: int


class Gatherer:
    """The attempts of one event loop that wait for a batch, or for its results."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: dict[_Group, list[Call]] = {}
        # The latest batch of each group, while it runs.
        self._running: dict[_Group, list[Call]] = {}
        self._results: deque[tuple[Call, object]] = deque()
        self._is_delivery_due = False

    def submit(self, transport: Transport, node: Node, lane: Lane, call: Call) -> None:
        timeout = max(min(call.timeout, call.deadline - now()), _TIMEOUT_S_MIN)
        group = _Group(transport, node, lane, math.floor(math.log(timeout, _TIMEOUT_RATIO)))
        if group not in self._waiting:
            self._waiting[group] = []
            self._loop.call_later(LINGER_S if group in self._running else 0, self._flush, group)
        self._waiting[group].append(call)

    def _flush(self, group: _Group) -> None:
        calls: list[Call] = []
        size = 0
        for call in self._waiting.pop(group, ()):
            if call.result.cancelled():
                continue
            if call.deadline <= now():
                settle(call.result, UnavailableError("TIMEOUT", "the event loop was too busy to send the request"))
                continue
            if len(calls) == OPERATIONS_MAX or size >= BATCH_BYTES_MAX:
                self._start(group, calls)
                calls = []
                size = 0
            calls.append(call)
            size += call.size
        if calls:
            self._start(group, calls)

    def _start(self, group: _Group, calls: list[Call]) -> None:
        if try_start("synod-batch", lambda: self._exchange(group, calls)):
            self._running[group] = calls
            return
        for call in calls:
            settle(call.result, None)

    def _on_end(self, group: _Group, calls: list[Call]) -> None:
        if self._running.get(group) is calls:
            del self._running[group]
            self._flush(group)

    def _deliver(self) -> None:
        self._is_delivery_due = False
        for _ in range(min(len(self._results), _RESULTS_PER_TURN)):
            call, result = self._results.popleft()
            settle(call.result, result)
        if self._results and not self._is_delivery_due:
            self._is_delivery_due = True
            self._loop.call_soon(self._deliver)

    def _exchange(self, group: _Group, calls: list[Call]) -> None:
        """Runs on the thread of a batch, like `_post`."""
        try:
            request = pb.BatchRequest()
            for call in calls:
                request.operations.add(**{call.name: call.request})
            exchange = Exchange(group.transport, group.node, request, lambda at, it: self._post(calls[at], it))
            time_left = min(call.deadline for call in calls) - now()
            exchange.run(group.lane, min(call.timeout for call in calls), time_left)
        except Exception as failure:
            for call in calls:
                self._post(call, UnavailableError("UNAVAILABLE", f"the batch failed: {failure!r}", Outcome.UNKNOWN))
        call_in(self._loop, lambda: self._on_end(group, calls))

    def _post(self, call: Call, result: object) -> None:
        self._results.append((call, result))
        if not self._is_delivery_due:
            self._is_delivery_due = True
            call_in(self._loop, self._deliver)
