"""Makes one attempt of many operations in a call of `Kv.Batch`."""

import copy
from collections.abc import Callable
from contextlib import ExitStack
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
# Time after which a node that didn't know batches is asked again. It may have been upgraded.
_UNBATCHED_S = 300
# A node with roles reserves the calls that it doesn't know for administrators.
_UNKNOWN_CALL = (grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.PERMISSION_DENIED)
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
        """A node that doesn't know batches gets single calls, whose results are delivered in order."""
        # So many single calls could fill the main connection.
        self._attempt(lane if self._node.knows_batches() else Lane.LARGE, timeout, time_left, self._send)

    def run_together(self, lane: Lane, timeout: float, time_left: float) -> bool:
        """Returns `False`, and delivers nothing, if the node doesn't know batches."""
        return self._attempt(lane, timeout, time_left, self._send_together)

    def _attempt(self, lane: Lane, timeout: float, time_left: float, send: Callable[[Connection, float], bool]) -> bool:
        error: Error = UnavailableError("UNAVAILABLE", "the batch ended without this result", Outcome.UNKNOWN)
        try:
            if not self._transport.attempt(self._node, lane, timeout, time_left, send):
                return False
        except Error as failure:
            error = failure
        for index in self._missing:
            self._deliver(index, copy.copy(error))
        return True

    def _send(self, connection: Connection, timeout: float) -> bool:
        end = now() + timeout
        if not (self._node.knows_batches() and self._send_together(connection, timeout)):
            self._send_singly(connection, end)
        return True

    def _send_together(self, connection: Connection, timeout: float) -> bool:
        request = self._request.SerializeToString()
        has_begun = False
        try:
            with stream(connection.channel, "Batch", request, timeout, self._transport.metadata) as call:
                for response in call:
                    connection.answered_at = now()
                    if not has_begun:
                        self._transport.read_headers(connection, call)
                        has_begun = True
                    for result in pb.BatchResponse.FromString(response).results:
                        self._finish(result.index, self._decode(result))
        except grpc.RpcError as failure:
            if has_begun or failure.code() not in _UNKNOWN_CALL:
                raise
            self._node.unbatched_until = now() + _UNBATCHED_S
            return False
        return True

    def _send_singly(self, connection: Connection, end: float) -> None:
        """Begins all calls before it waits for the first. A unary call looks like a stream with one response."""
        with ExitStack() as stack:
            calls = []
            for index, operation in enumerate(self._request.operations):
                set_session(operation, self._request.session, index)
                name = operation.WhichOneof("request")
                request = getattr(operation, name).SerializeToString()
                call = stream(connection.channel, name.title(), request, end - now(), self._transport.metadata)
                calls.append((stack.enter_context(call), getattr(pb.BatchResult(), name)))
            broken = None
            for index, (call, response) in enumerate(calls):
                try:
                    response.ParseFromString(b"".join(call))
                    self._transport.read_headers(connection, call)
                    self._finish(index, response)
                except grpc.RpcError as failure:
                    self._finish(index, self._translate(failure.code(), failure.details(), failure.trailing_metadata()))
                    broken = failure
            # The transport decides whether the connection is at fault.
            if broken:
                raise broken

    def _decode(self, result: pb.BatchResult) -> object:
        name = result.WhichOneof("response")
        if name != "failure":
            return getattr(result, name)
        failure = result.failure
        return self._translate(
            _STATUSES.get(failure.status, grpc.StatusCode.UNKNOWN), failure.message, failure.metadata
        )

    def _translate(self, status: grpc.StatusCode, message: str | None, details: Any) -> Error:
        return self._transport.record(self._node, translate(status, message, details, self._node.address))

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
