"""Waits in the queue of a lock, which the leader of the key's group keeps.

The queue only says when to claim the key. So a waiter that has no place reads the key, and claims it without a turn.
"""

import logging
import math
import struct
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple

import grpc
from google.protobuf.unknown_fields import UnknownFieldSet
from google.protobuf.wrappers_pb2 import BoolValue, BytesValue

from ._calls import ATTEMPT_S, Caller
from ._clock import now
from ._errors import Error, LockHeldError, UnavailableError
from ._routes import Connection, Lane, Route
from ._streams import stream
from ._threads import Flag, has_eventlet, shield, try_start
from .generated import synod_pb2 as pb

# Timeout of the first response, which doubles each time that it is exceeded.
JOIN_S = 1.0
# Maximum time between two responses. Nodes send one every two seconds.
SILENCE_S = 5.0
# Time after which a response is overdue. If the queue ends later, the node has lost its link to the leader.
OVERDUE_S = 2.5
# Minimum timeout of a read, so that even the shortest wait can take a free lock.
READ_S_MIN = 0.5
# Minimum time between two questions whether the key expires, for a waiter outside the queue.
_EXPLAIN_S = 5.0
# Time after which a node that has refused a place is asked again.
_REFUSED_S = 5.0
# Maximum time until a waiter notices a signal that another thread has received.
_TICK_S = 0.5
# Maximum number of places in a process. Each has a thread.
_PLACES_MAX = 1024
# The number of the ticket's field, in both the request and the response.
_TICKET_FIELD = 3
# The number of the response's field that says whether the key is permanent.
_PERMANENT_FIELD = 4

_places: set["_Place"] = set()


def held_error(name: bytes) -> Error:
    return LockHeldError("LOCK_HELD", f"another client holds the lock {name!r}")


def _permanent_error(name: bytes) -> Error:
    return LockHeldError("LOCK_HELD", f"the key {name!r} never expires, so the lock is taken until you delete the key")


class Waiter:
    """One call of `Client.lock`. Its reads end with the wait."""

    def __init__(self, caller: Caller, name: bytes, wait: float) -> None:
        self._caller = caller
        self._name = name
        self._began = now()
        self._deadline = self._began + wait
        self._tries_once = wait == 0
        # eventlet would never leave the thread of a place.
        self._next_join = math.inf if self._tries_once or has_eventlet() else -math.inf
        self._join_s = JOIN_S
        self._place: _Place | None = None
        # The route of a place that has failed, until the next read continues it.
        self._route: Route | None = None
        self._ticket = b""
        self._is_permanent = False
        self._next_explanation = -math.inf

    async def await_turn(self) -> bool:
        """Waits for a turn, which lasts until `leave`. Returns `False` if there is no queue to wait in."""
        if now() < self._next_join or len(_places) >= _PLACES_MAX:
            return False
        timeout = max(min(self._join_s, self._deadline - now()), JOIN_S)
        place = self._place = _Place(self._caller, self._name, self._began, self._ticket, timeout)
        if not try_start("synod-waiter", place.run):
            return False
        while not (place.has_turn or place.has_ended) and now() < place.expires_at:
            if place.is_queued:
                self._note_permanence(is_permanent=place.is_permanent)
                if now() >= self._deadline:
                    raise self._held_error()
            until = min(place.expires_at, self._deadline) if place.is_queued else place.expires_at
            await place.news.wait(min(until - now(), _TICK_S))
        if place.is_refused:
            self._next_join = now() + _REFUSED_S
        has_answer = place.is_queued or place.has_turn or place.has_ended
        self._join_s = JOIN_S if has_answer else min(2 * self._join_s, SILENCE_S)
        if place.has_failed():
            await self._leave_node(place.route)
        return place.has_turn

    async def read_key(self) -> pb.GetResponse:
        caller = replace(self._within_wait(), route=self._route) if self._route else self._within_wait()
        self._route = None
        return await caller.read("Get", pb.GetRequest(key=self._name), pb.GetResponse)

    async def explain_holder(self) -> Error:
        """Returns the error for a key that a read has found. It takes another read to notice a permanent one."""
        if now() >= min(self._next_explanation, self._deadline):
            self._next_explanation = now() + _EXPLAIN_S
            caller = replace(self._within_wait(), retries_throttled=False)
            with suppress(Error):
                found = await caller.read("Ttl", pb.TtlRequest(key=self._name), pb.TtlResponse)
                self._note_permanence(is_permanent=found.exists and not found.HasField("ttl_ms"))
        return self._held_error()

    def leave(self) -> None:
        if self._place:
            self._place.leave()
            self._ticket = self._place.ticket
            self._place = None

    async def _leave_node(self, route: Route) -> None:
        """After a slow failure, a read at the same node would probably take its whole timeout too."""
        route.record_failure(UnavailableError("TIMEOUT", "no place in the queue"))
        if route.list_candidates():
            await self._caller.reroute(route, self._deadline)
            self._route = route

    def _within_wait(self) -> Caller:
        left = max(self._deadline - now(), READ_S_MIN)
        if self._tries_once or left >= self._caller.timeout:
            return self._caller
        return replace(self._caller, timeout=left)

    def _note_permanence(self, *, is_permanent: bool) -> None:
        """Only a person can end the wait for a permanent key, so the log must name it."""
        if is_permanent and not self._is_permanent and now() < self._deadline:
            logging.getLogger("synod").warning("%s; waiting", _permanent_error(self._name).message)
        self._is_permanent = is_permanent

    def _held_error(self) -> Error:
        return _permanent_error(self._name) if self._is_permanent else held_error(self._name)


class _Place:
    """A call of `synod.v2.Locks.Wait`. Its thread reads the responses."""

    def __init__(self, caller: Caller, name: bytes, began: float, ticket: bytes, timeout: float) -> None:
        self.ticket = ticket
        self.news = caller.make_signal()
        self.expires_at = now() + timeout
        self.is_queued = False
        self.is_permanent = False
        self.has_turn = False
        self.has_ended = False
        self.is_refused = False
        self.route = Route(caller.transport.nodes)
        self._transport = caller.transport
        self._node = self.route.node
        self._has_error = False
        self._overdue_at = math.inf
        self._name = name
        self._began = began
        self._connect_s = max(timeout, ATTEMPT_S)
        self._call: Any = None
        self._left = Flag()

    def run(self) -> None:
        try:
            _places.add(self)
            # A turn may be too short for opening the connection of the claim.
            if not self._node.find_connection(Lane.FIRST):
                self._transport.greet(self._node, Lane.FIRST, self._connect_s, math.inf)
            self._transport.attempt(self._node, Lane.WAIT, self._connect_s, math.inf, self._follow)
        except Error as error:
            self._has_error = True
            is_full = error._status is grpc.StatusCode.RESOURCE_EXHAUSTED
            self.is_refused = is_full or not isinstance(error, UnavailableError)
        finally:
            _places.discard(self)
            self.has_ended = True
            self.news.announce()

    def has_failed(self) -> bool:
        """Whether the node was silent or unavailable. A queue that ends for a new leader is no failure."""
        if self.has_turn or self.is_refused:
            return False
        return self._has_error or not self.has_ended or now() >= self._overdue_at

    def leave(self) -> None:
        self._left.set()
        # After its turn, the thread ends the call itself.
        if (call := self._call) and not (self.has_turn or self._transport.is_forked()):
            shield(call.cancel)

    def _follow(self, connection: Connection, _timeout: float) -> None:
        # The queue may be new after an election or a move. This time and the ticket restore the order.
        request = _encode(self._name, now() - self._began, self.ticket)
        metadata = self._transport.metadata
        with stream(connection.channel, "Wait", request, None, metadata, "synod.v2.Locks") as call:
            self._call = call
            try:
                if not self._left.is_set():
                    self._read(connection, call)
            except grpc.RpcError:
                # A cancelled call says nothing about its connection, but a long silence does.
                if not self._left.is_set() or now() - connection.answered_at >= SILENCE_S:
                    raise

    def _read(self, connection: Connection, call: Any) -> None:
        for response in map(_decode, call):
            connection.answered_at = now()
            self.expires_at = now() + SILENCE_S
            self._overdue_at = now() + OVERDUE_S
            self.ticket = response.ticket
            self.is_permanent = response.is_permanent
            if response.is_turn:
                self.has_turn = True
                self.news.announce()
                self._left.wait(SILENCE_S)
                return
            if not self.is_queued:
                self.is_queued = True
                self.news.announce()


def _encode(name: bytes, waited_s: float, ticket: bytes) -> bytes:
    """Returns a `WaitRequest`. Generated code would collide with that of a program which uses `synod_v2.proto` itself.

    The first fields of the request and the response are those of `BytesValue` and `BoolValue`.
    """
    second_field_of_64_bits = 2 << 3 | 1
    waited = struct.pack("<BQ", second_field_of_64_bits, int(waited_s * 1000))
    request = BytesValue(value=name).SerializeToString() + waited
    if not ticket:
        return request
    # Only the first byte, which has the number of the field, differs from a `BytesValue`.
    tag = bytes([_TICKET_FIELD << 3 | 2])
    return request + tag + BytesValue(value=ticket).SerializeToString()[1:]


class _Response(NamedTuple):
    """A `WaitResponse`. The ticket is encoded."""

    is_turn: bool
    ticket: bytes
    is_permanent: bool


def _decode(response: bytes) -> _Response:
    message = BoolValue.FromString(response)
    unknown = UnknownFieldSet(message)
    fields = {unknown[index].field_number: unknown[index].data for index in range(len(unknown))}
    return _Response(message.value, fields.get(_TICKET_FIELD, b""), bool(fields.get(_PERMANENT_FIELD)))
