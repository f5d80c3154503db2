"""Watches. A thread reads a few responses ahead, and resumes from the last cursor after a failure."""

from __future__ import annotations

import enum
import logging
import math
import queue
import threading
import weakref
from collections import deque
from contextlib import suppress
from dataclasses import dataclass

import grpc

from ._calls import ATTEMPT_S, Caller
from ._clock import now
from ._errors import ClosedError, Error, Outcome, UnavailableError
from ._retries import Retries
from ._transport import Transport
from ._values import Seconds, to_seconds
from .generated import synod_pb2 as pb

# Maximum time without a response. A node sends one about every five seconds.
SILENCE_S = 15.0
# Maximum time until a waiting thread notices that the watch is closed.
_TICK_S = 0.1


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


class Watch:
    """An iterator over events, for one thread. Any thread may close it, which ends the iteration.

    `cursor` lets a later watch continue. It advances with the last event of each batch, so it never skips one.
    """

    def __init__(self, caller: Caller, request: pb.WatchRequest) -> None:
        self.cursor = self._batch_cursor = request.cursor
        self._events: deque[pb.WatchEvent] = deque()
        self._reader = _Reader(caller.transport, request)
        weakref.finalize(self, self._reader.stop)
        try:
            self._reader.start()
            if not self._receive(now() + caller.timeout):
                raise self.error or UnavailableError("TIMEOUT", "no node began the watch in time")
        except BaseException:
            self.close()
            raise

    @property
    def error(self) -> Error | None:
        """The last failure while the watch is interrupted. It becomes `None` within seconds of the recovery."""
        return self._reader.error

    def poll(self, timeout: Seconds = 0) -> Event | None:
        """Returns the next event, or `None` after `timeout` seconds. Raises `ClosedError` if the watch is closed."""
        deadline = now() + to_seconds(timeout, "timeout")
        self._reader.check_open()
        while not self._events:
            if not self._receive(deadline):
                return None
        event = self._events.popleft()
        if not self._events:
            self.cursor = self._batch_cursor
        previous = event.previous.value if event.HasField("previous") else None
        return Event(EventKind(event.kind), event.key, event.value, event.version, previous)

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

    def _receive(self, deadline: float) -> bool:
        response = self._reader.take(deadline)
        if response is None:
            return False
        self._events.extend(response.events)
        self._batch_cursor = response.cursor
        if not self._events:
            self.cursor = response.cursor
        return True


class _Reader(threading.Thread):
    """It has no reference to its `Watch`, so that a forgotten watch is collected and closed."""

    def __init__(self, transport: Transport, request: pb.WatchRequest) -> None:
        super().__init__(name="synod-watch", daemon=True)
        self.error: Error | None = None
        self._transport = transport
        self._request = request
        self._responses: queue.Queue[pb.WatchResponse] = queue.Queue(2)
        self._call: grpc.Call | None = None
        self._silent_since = math.inf
        self._is_closed = False
        self._retries = Retries(transport.endpoint_count)

    def check_open(self) -> None:
        self._transport.check_open()
        if self._is_closed:
            raise ClosedError("CANCELLED", "the watch is closed")

    def take(self, deadline: float) -> pb.WatchResponse | None:
        """Waits for a response. It also leaves a silent node, which the blocked thread can't do itself."""
        while True:
            has_ended = not self.is_alive()
            self.check_open()
            with suppress(queue.Empty):
                return self._responses.get(timeout=max(0, min(_TICK_S, deadline - now())))
            if has_ended:
                raise self.error or Error("FAILED", "the thread of the watch has crashed")
            if self._call and now() - self._silent_since > SILENCE_S:
                self._call.cancel()
            if now() >= deadline:
                return None

    def stop(self) -> None:
        self._is_closed = True
        if self._call and not self._transport.is_forked():
            self._call.cancel()

    def run(self) -> None:
        while not self._is_closed:
            pause: float | None = _TICK_S
            try:
                with self._transport.attempt(ATTEMPT_S, probe=True) as channel:
                    self._follow(channel)
            except Error as error:
                error.outcome = Outcome.NOT_EXECUTED
                pause = self._retries.choose_pause(error)
                self.error = self._retries.reason
                if pause is None:
                    return
                logging.getLogger("synod").info("a watch was interrupted: %s", error)
            self._transport.closed.wait(pause)

    def _follow(self, channel: grpc.Channel) -> None:
        watch = channel.unary_stream(
            "/synod.v1.Kv/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
        )
        self._silent_since = now()
        call = self._call = watch(self._request, metadata=self._transport.metadata)
        try:
            self.check_open()
            for number, response in enumerate(call):
                if number == 0:
                    self._transport.adopt_timeline(call)
                # Even a node without a leader confirms a cursor, so that response doesn't end an outage.
                if number or response.events or not self._request.cursor:
                    self.error = None
                    self._retries = Retries(self._transport.endpoint_count)
                self._request.cursor = response.cursor
                # It counts only without a cursor, which release 0.2.0 leaves out during a resync.
                self._request.with_state = True
                self._silent_since = math.inf
                self._deliver(response)
                self._silent_since = now()
        except grpc.RpcError:
            # A closed watch is no reason to leave the node.
            self.check_open()
            raise
        finally:
            call.cancel()

    def _deliver(self, response: pb.WatchResponse) -> None:
        while True:
            self.check_open()
            with suppress(queue.Full):
                return self._responses.put(response, timeout=_TICK_S)
