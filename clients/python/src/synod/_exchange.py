"""Makes one attempt of many operations in a call of `Kv.Batch`."""

import copy
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any

import grpc

from ._clock import now
from ._errors import Error, Outcome, UnavailableError
from ._transport import MESSAGE_BYTES_MAX, Transport
from .generated import synod_pb2 as pb

# Maximum number of operations in a batch, as in the nodes.
OPERATIONS_MAX = 1024
# A node with roles reserves the calls that it doesn't know for administrators.
_UNKNOWN_CALL = (grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.PERMISSION_DENIED)
_STATUSES = {status.value[0]: status for status in grpc.StatusCode}

# Receives the index of an operation, and its response or its `Error`.
Deliver = Callable[[int, Any], None]


def exchange(transport: Transport, request: pb.BatchRequest, timeout: float, deadline: float, deliver: Deliver) -> None:
    """Delivers each result once, as soon as it arrives. A node that doesn't know batches gets single calls."""
    request.max_response_bytes = MESSAGE_BYTES_MAX
    missing = set(range(len(request.operations)))

    def deliver_once(index: int, result: object) -> None:
        missing.remove(index)
        deliver(index, result)

    error: Error = UnavailableError("UNAVAILABLE", "the batch ended without this result", Outcome.UNKNOWN)
    try:
        with transport.attempt(min(timeout, deadline - now())) as channel:
            end = min(now() + timeout, deadline)
            if not (transport.knows_batches() and _send_together(transport, channel, request, end, deliver_once)):
                _send_singly(transport, channel, request, end, deliver_once)
    except Error as failure:
        error = failure
    for index in missing:
        deliver(index, copy.copy(error))


def set_session(operation: pb.BatchOperation, shared: pb.Session, index: int) -> None:
    """Gives a write the session that it has at this index of a batch, unless it has its own."""
    name = operation.WhichOneof("request")
    if name not in ("get", "ttl") and not (write := getattr(operation, name)).HasField("session"):
        write.session.CopyFrom(shared)
        write.session.sequence += index


def _send_together(
    transport: Transport, channel: grpc.Channel, request: pb.BatchRequest, end: float, deliver: Deliver
) -> bool:
    """Returns `False` if the node doesn't know the call."""
    method: grpc.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream("/synod.v1.Kv/Batch")
    call = method(request.SerializeToString(), end - now(), transport.metadata)
    has_begun = False
    try:
        for response in call:
            if not has_begun:
                transport.adopt_timeline(call)
                has_begun = True
            for result in pb.BatchResponse.FromString(response).results:
                name = result.WhichOneof("response")
                value = getattr(result, name)
                if name == "failure":
                    status = _STATUSES.get(value.status, grpc.StatusCode.UNKNOWN)
                    value = transport.record_failure(channel, status, value.message, value.metadata)
                deliver(result.index, value)
    except grpc.RpcError as failure:
        if has_begun or failure.code() not in _UNKNOWN_CALL:
            raise
        transport.avoid_batches(channel)
        return False
    finally:
        call.cancel()
    return True


def _send_singly(
    transport: Transport, channel: grpc.Channel, request: pb.BatchRequest, end: float, deliver: Deliver
) -> None:
    ended: SimpleQueue[Any] = SimpleQueue()
    calls = {}
    try:
        for index, operation in enumerate(request.operations):
            set_session(operation, request.session, index)
            name = operation.WhichOneof("request")
            method: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/synod.v1.Kv/{name.title()}")
            call = method.future(getattr(operation, name).SerializeToString(), end - now(), transport.metadata)
            calls[call] = index, getattr(pb.BatchResult(), name)
            call.add_done_callback(ended.put)
        for _ in calls:
            call = ended.get()
            index, response = calls[call]
            if call.code() is grpc.StatusCode.OK:
                transport.adopt_timeline(call)
                deliver(index, response.FromString(call.result()))
            else:
                deliver(index, transport.record_failure(channel, call.code(), call.details(), call.trailing_metadata()))
    finally:
        for call in calls:
            call.cancel()
