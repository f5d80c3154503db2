"""Makes one attempt of many operations in a call of `Kv.Batch`."""

import copy
from collections.abc import Callable
from typing import Any

import grpc

from ._clock import now
from ._errors import Error, Outcome, UnavailableError, translate
from ._routes import Connection, Lane, Node
from ._streams import stream
from ._transport import MESSAGE_BYTES_MAX, Transport
from .generated import synod_pb2 as pb

# Maximum number of operations in a batch, as in the nodes.
OPERATIONS_MAX = 1024
_STATUSES = {status.value[0]: status for status in grpc.StatusCode}

# Receives the index of an operation, and its response or its `Error`.
Deliver = Callable[[int, Any], None]


class Exchange:
    """One attempt of a batch at a node. It delivers each result once, as soon as it arrives."""

    def __init__(self, transport: Transport, node: Node, request: pb.BatchRequest, deliver: Deliver) -> None:
        self._transport = transport
        self._node = node
        self._request = request
        self._deliver = deliver
        self._missing = set(range(len(request.operations)))
        request.max_response_bytes = MESSAGE_BYTES_MAX

    def run(self, lane: Lane, timeout: float, time_left: float) -> None:
        error: Error = UnavailableError("UNAVAILABLE", "the batch ended without this result", Outcome.UNKNOWN)
        try:
            self._transport.attempt(self._node, lane, timeout, time_left, self._send)
        except Error as failure:
            error = failure
        for index in self._missing:
            self._deliver(index, copy.copy(error))

    def _send(self, connection: Connection, timeout: float) -> None:
        request = self._request.SerializeToString()
        metadata = self._transport.metadata
        if link := self._transport.link:
            timeout = link.delay(connection.channel, "Batch", request, timeout, metadata, self._transport.closed)
        with stream(connection.channel, "Batch", request, timeout, metadata) as call:
            for number, response in enumerate(call):
                connection.answered_at = now()
                if number == 0:
                    self._transport.read_headers(connection, call)
                for result in pb.BatchResponse.FromString(response).results:
                    self._finish(result.index, self._decode(result))

    def _decode(self, result: pb.BatchResult) -> object:
        name = result.WhichOneof("response")
        if name != "failure":
            return getattr(result, name)
        failure = result.failure
        status = _STATUSES.get(failure.status, grpc.StatusCode.UNKNOWN)
        error = translate(status, failure.message, failure.metadata, self._node.address)
        return self._transport.record(self._node, error)

    def _finish(self, index: int, result: object) -> None:
        self._missing.remove(index)
        self._deliver(index, result)


def set_session(operation: pb.BatchOperation, shared: pb.Session, index: int) -> None:
    """Gives a write the session that it has at this index of a batch, unless it has its own."""
    if (write := find_write(operation)) and not write.HasField("session"):
        write.session.CopyFrom(shared)
        write.session.sequence += index


def find_write(operation: pb.BatchOperation) -> Any:
    """Returns the request of an operation, or `None` if it needs no session."""
    name = operation.WhichOneof("request")
    return None if name in ("get", "ttl") else getattr(operation, name)
