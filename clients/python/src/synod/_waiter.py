"""Waits in the queue of a lock, which the leader of the key's group keeps.

The queue only says when to claim the key. So a waiter that has no place reads the key, and claims it without a turn.
"""

import math
import struct
from typing import Any

import grpc
from google.protobuf.unknown_fields import UnknownFieldSet
from google.protobuf.wrappers_pb2 import BoolValue, BytesValue

from ._calls import ATTEMPT_S, Caller
from ._clock import now
from ._errors import Error, LockHeldError, UnavailableError
from ._routes import Connection, Lane
from ._streams import stream
from ._threads import Flag, has_eventlet, shield, try_start

# Timeout of the first response, and maximum time between two others. Nodes send one every two seconds.
JOIN_S = 1.0
SILENCE_S = 5.0
# Time after which a node that has refused a place is asked again.
_REFUSED_S = 5.0
# Maximum time until a waiter notices a signal that another thread has received.
_TICK_S = 0.5
# Maximum number of places in a process. Each has a thread.
_PLACES_MAX = 1024
# The number of the ticket's field, in both the request and the response.
_TICKET_FIELD = 3

_places: set["_Place"] = set()


def held_error(name: bytes) -> Error:
    return LockHeldError("LOCK_HELD", f"another client holds the lock {name!r}")


class Waiter:
    """One call of `Client.lock`."""

    def __init__(self, caller: Caller, name: bytes, wait: float) -> None:
        self._caller = caller
        self._name = name
        self._began = now()
        self._deadline = self._began + wait
        # eventlet would never leave the thread of a place.
        self._next_join = math.inf if wait == 0 or has_eventlet() else -math.inf
        self._place: _Place | None = None
        self._ticket = b""

    async def await_turn(self) -> bool:
        """Waits for a turn, which lasts until `leave`. Returns `False` if there is no queue to wait in."""
        if now() < self._next_join or len(_places) >= _PLACES_MAX:
            return False
        place = self._place = _Place(self._caller, self._name, self._began, self._ticket)
        if not try_start("synod-waiter", place.run):
            return False
        while not (place.has_turn or place.has_ended) and now() < place.expires_at:
            if place.is_queued and now() >= self._deadline:
                raise held_error(self._name)
            until = min(place.expires_at, self._deadline) if place.is_queued else place.expires_at
            await place.news.wait(min(until - now(), _TICK_S))
        if place.is_refused:
            self._next_join = now() + _REFUSED_S
        return place.has_turn

    def leave(self) -> None:
        if self._place:
            self._place.leave()
            self._ticket = self._place.ticket
            self._place = None


class _Place:
    """A call of `synod.v2.Locks.Wait`. Its thread reads the responses."""

    def __init__(self, caller: Caller, name: bytes, began: float, ticket: bytes) -> None:
        self.ticket = ticket
        self.news = caller.make_signal()
        self.expires_at = now() + JOIN_S
        self.is_queued = False
        self.has_turn = False
        self.has_ended = False
        self.is_refused = False
        self._transport = caller.transport
        self._node = caller.transport.nodes.choose()
        self._name = name
        self._began = began
        self._call: Any = None
        self._left = Flag()

    def run(self) -> None:
        try:
            _places.add(self)
            self._transport.attempt(self._node, Lane.FIRST, ATTEMPT_S, math.inf, self._follow)
        except Error as error:
            is_full = error._status is grpc.StatusCode.RESOURCE_EXHAUSTED
            self.is_refused = is_full or not isinstance(error, UnavailableError)
        finally:
            _places.discard(self)
            self.has_ended = True
            self.news.announce()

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
                    self._read(call)
            except grpc.RpcError:
                # A cancelled call says nothing about its connection.
                if not self._left.is_set():
                    raise

    def _read(self, call: Any) -> None:
        for response in call:
            self.expires_at = now() + SILENCE_S
            is_turn, self.ticket = _decode(response)
            if is_turn:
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


def _decode(response: bytes) -> tuple[bool, bytes]:
    """Returns whether a `WaitResponse` is a turn, and its encoded ticket."""
    message = BoolValue.FromString(response)
    unknown = UnknownFieldSet(message)
    fields = (unknown[index] for index in range(len(unknown)))
    tickets = (field.data for field in fields if field.field_number == _TICKET_FIELD)
    return message.value, next(tickets, b"")
