"""Watches. A thread reads a few responses ahead, and resumes from the last cursor after a failure."""

from __future__ import annotations

import enum
import logging
import math
import weakref
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import grpc

from . import _blocking
from ._calls import ATTEMPT_S, Caller
from ._clock import now
from ._errors import ClosedError, Error, Outcome, UnavailableError
from ._retries import Retries
from ._routes import Connection, Lane, Route
from ._streams import stream
from ._threads import Flag, has_eventlet, shield, start
from ._transport import MESSAGE_BYTES_MAX, Transport
from ._values import Seconds, to_seconds
from .generated import synod_pb2 as pb

# Maximum time without a response. A node sends one about every five seconds.
SILENCE_S = 15.0
# Maximum timeout for connecting. It doubles up to this value while the attempts time out.
_CONNECT_S_MAX = 8.0
# Maximum time until a waiting thread notices that the watch is closed.
_TICK_S = 0.1
# Maximum number of responses in a watch: the current one, and two that let the reader work meanwhile.
_PAGES_MAX = 3


class EventKind(enum.Enum):
    """After `RESYNC`, forget all keys: the current ones follow as `EXISTS`, and then comes `SYNCED`."""

    PUT = pb.PUT
    DELETED = pb.DELETED
    EXPIRED = pb.EXPIRED
    RESYNC = pb.RESYNC
    EXISTS = pb.EXISTS
    SYNCED = pb.SYNCED


@dataclass(frozen=True)
class Event:
    """A change of a key, or a step of a resync. `previous` is set if the watch asked for it and the key existed."""

    kind: EventKind
    key: bytes
    value: bytes
    version: int
    previous: bytes | None


class BaseWatch:
    """The position of a watch, and the thread that reads for it. That thread calls `notify` if it has news."""

    def __init__(self, transport: Transport, request: pb.WatchRequest, notify: Callable[[], object]) -> None:
        self.cursor = request.cursor
        self._reader = Reader(transport, request, notify)
        weakref.finalize(self, self._reader.stop)

    @property
    def error(self) -> Error | None:
        """The last failure while the watch is interrupted. It becomes `None` within seconds of the recovery."""
        return self._reader.error

    def _confirm_start(self, deadline: float) -> None:
        page = self._reader.peek(deadline)
        if not page:
            raise self.error or UnavailableError("TIMEOUT", "no node began the watch in time")
        if not page.events:
            self.cursor = page.cursor

    def _poll(self, deadline: float) -> Event | None:
        while page := self._reader.peek(deadline):
            if page.events:
                event = _decode(page.events[0])
                # No function is called between these changes and the return, so an interruption loses no event.
                if len(page.events) == 1:
                    self.cursor = page.cursor
                del page.events[0]
                return event
            self.cursor = page.cursor
            self._reader.drop_page()
        return None


class Watch(BaseWatch):
    """An iterator over events, for one thread. Any thread may close it, which ends the iteration.

    `cursor` lets a later watch continue. It advances with the last event of each batch, so it never skips one.
    """

    def __init__(self, caller: Caller, request: pb.WatchRequest) -> None:
        refuse_eventlet()
        super().__init__(caller.transport, request, lambda: None)
        try:
            start("synod-watch", self._reader.run)
            self._confirm_start(now() + caller.timeout)
        except BaseException:
            self.close()
            raise

    def poll(self, timeout: Seconds = 0) -> Event | None:
        """Returns the next event, or `None` after `timeout` seconds. Raises `ClosedError` if the watch is closed."""
        return self._poll(now() + to_seconds(timeout, "timeout"))

    def close(self) -> None:
        """Ends the watch."""
        self._reader.stop()

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Event:
        try:
            event = self.poll(math.inf)
        except ClosedError as error:
            if error.code == "FORKED":
                raise
            raise StopIteration from None
        assert event is not None, "there is no timeout"
        return event

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass
class _Page:
    """The unread events of a response, and the cursor after them."""

    events: deque[pb.WatchEvent]
    cursor: bytes


class Reader:
    """It has no reference to its `Watch`, so that a forgotten watch is collected and closed."""

    def __init__(self, transport: Transport, request: pb.WatchRequest, notify: Callable[[], object]) -> None:
        self.error: Error | None = None
        self._notify = notify
        self._transport = transport
        self._request = request
        self._pages: deque[_Page] = deque()
        # The thread that waits for one of these replaces it first.
        self._page_added = Flag()
        self._page_dropped = Flag()
        self._call: grpc.Call | None = None
        self._silent_since = math.inf
        self._connect_s = ATTEMPT_S
        self._is_closed = False
        self._has_ended = False
        self._route = Route(transport.nodes)
        self._retries = Retries(transport.endpoint_count)

    def check_open(self) -> None:
        self._transport.check_open()
        if self._is_closed:
            raise ClosedError("CANCELLED", "the watch is closed")

    def peek(self, deadline: float) -> _Page | None:
        """Waits for a page. It also leaves a silent node, which the blocked thread can't do itself."""
        while True:
            has_ended = self._has_ended
            self.check_open()
            if not self._pages:
                self._page_added = Flag()
            if not self._pages:
                self._page_added.wait(min(_TICK_S, deadline - now()))
            if self._pages:
                return self._pages[0]
            if has_ended:
                raise self.error or Error("FAILED", "the thread of the watch has crashed")
            if now() - self._silent_since > SILENCE_S:
                self._cancel()
            if now() >= deadline:
                return None

    def drop_page(self) -> None:
        self._pages.popleft()
        self._page_dropped.set()

    def stop(self) -> None:
        self._is_closed = True
        self._cancel()

    def run(self) -> None:
        try:
            while (pause := self._attempt()) is not None:
                self._transport.closed.wait(pause)
                _blocking.run(Caller(self._transport, ATTEMPT_S).reroute(self._route, math.inf))
        finally:
            self._has_ended = True
            self._notify()

    def _cancel(self) -> None:
        if (call := self._call) and not self._transport.is_forked():
            shield(call.cancel)

    def _attempt(self) -> float | None:
        """Returns the pause before the next attempt, or `None` if the watch has ended."""
        try:
            self.check_open()
            self._transport.attempt(self._route.node, Lane.WATCH, self._connect_s, math.inf, self._follow)
        except Error as error:
            if self._is_closed:
                return None
            error.outcome = Outcome.NOT_EXECUTED
            if error.code == "TIMEOUT" and self._connect_s < _CONNECT_S_MAX:
                self._connect_s *= 2
            self._route.record_failure(error)
            pause = self._choose_pause(error)
            self.error = self._retries.reason
            if pause is not None:
                logging.getLogger("synod").info("a watch was interrupted: %s", error)
            return pause
        return _TICK_S

    def _choose_pause(self, error: Error) -> float | None:
        return self._retries.choose_pause(error)

    def _follow(self, connection: Connection, _timeout: float) -> None:
        self._silent_since = now()
        request = self._request.SerializeToString()
        try:
            with stream(connection.channel, "Watch", request, None, self._transport.metadata) as call:
                self._call = call
                self.check_open()
                self._read(connection, call)
        except grpc.RpcError:
            # A closed watch is no reason to give the connection up.
            self.check_open()
            raise
        finally:
            self._call = None

    def _read(self, connection: Connection, call: Any) -> None:
        is_served = False
        for number, response in enumerate(map(pb.WatchResponse.FromString, call)):
            connection.answered_at = now()
            if number == 0:
                self._connect_s = ATTEMPT_S
                self._transport.read_headers(connection, call)
            # Even a node without a leader confirms a cursor, so that response doesn't end an outage.
            if not is_served and (number or response.events or not self._request.cursor):
                is_served = True
                self.error = None
                self._route.record_service()
                self._retries = Retries(self._transport.endpoint_count)
            self._request.cursor = response.cursor
            self._silent_since = math.inf
            self._deliver(_Page(deque(response.events), response.cursor))
            self._silent_since = now()

    def _deliver(self, page: _Page) -> None:
        while True:
            self.check_open()
            self._page_dropped = Flag()
            if len(self._pages) < _PAGES_MAX:
                break
            self._page_dropped.wait(_TICK_S)
        self._pages.append(page)
        self._page_added.set()
        self._notify()


def refuse_eventlet() -> None:
    if has_eventlet():
        raise RuntimeError("a watch would block the process, as grpcio doesn't support eventlet: use gevent")


def build_request(prefix: bytes, exact: bool, with_state: bool, previous: bool, cursor: bytes) -> pb.WatchRequest:
    # With this limit, no event comes in pieces.
    request = pb.WatchRequest(
        cursor=cursor, with_state=with_state, previous=previous, max_response_bytes=MESSAGE_BYTES_MAX
    )
    if exact:
        request.key = prefix
    else:
        request.prefix = prefix
    return request


def _decode(event: pb.WatchEvent) -> Event:
    previous = event.previous.value if event.HasField("previous") else None
    return Event(EventKind(event.kind), event.key, event.value, event.version, previous)
