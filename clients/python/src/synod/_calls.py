"""Retries unary calls, and tracks the outcome of a write over all its attempts."""

from typing import TypeVar

import grpc
from google.protobuf.message import Message

from . import _sessions
from ._clock import backoff, now
from ._errors import Error, LimitError, Outcome, UnavailableError
from ._transport import MESSAGE_BYTES_MAX, Transport
from .generated import synod_pb2 as pb

# Maximum timeout of a call. The cluster recognizes a retry for 50 minutes.
TIMEOUT_S_MAX = 1800
# Timeout of the first attempt. It doubles each time that it is exceeded.
ATTEMPT_S = 2.0
# Minimum time left for the retry of a throttled call, unless that is over a quarter of the timeout.
_THROTTLED_ATTEMPT_S_MIN = 1.0

Response = TypeVar("Response", bound=Message)
Write = pb.PutRequest | pb.AppendRequest | pb.DeleteRequest | pb.CasRequest | pb.IncrRequest | pb.ExpireRequest


class Caller:
    """Makes calls of the service `Kv`, each within `timeout` seconds."""

    def __init__(self, transport: Transport, timeout: float, *, retries_throttled: bool = True) -> None:
        if not 0 < timeout <= TIMEOUT_S_MAX:
            raise ValueError(f"timeout must be above 0 and at most {TIMEOUT_S_MAX} seconds, not {timeout}")
        self.transport = transport
        self.timeout = timeout
        self._retries_throttled = retries_throttled

    def read(self, method: str, request: Message, response: type[Response]) -> Response:
        try:
            return response.FromString(self._call(method, request.SerializeToString()))
        except Error as error:
            error.outcome = Outcome.NOT_EXECUTED
            raise

    def write(self, method: str, request: Write | pb.TxnRequest, response: type[Response]) -> Response:
        with _sessions.borrow() as session:
            request.session.CopyFrom(session)
            return response.FromString(self._call(method, request.SerializeToString()))

    def _call(self, method: str, request: bytes) -> bytes:
        if len(request) > MESSAGE_BYTES_MAX:
            raise LimitError("TOO_LARGE", f"the request has {len(request)} bytes, but a value may have only 8 MiB")
        deadline = now() + self.timeout
        attempt_s = min(ATTEMPT_S + len(request) / 2e6, self.timeout / 2)
        pauses = backoff()
        may_be_executed = False
        not_primary_message = None
        while True:
            try:
                return self._attempt(method, request, attempt_s, deadline)
            except Error as error:
                # A refusal says nothing about earlier attempts. Only the result of the execution does.
                may_be_executed |= error.outcome is Outcome.UNKNOWN
                if may_be_executed and error.outcome is Outcome.NOT_EXECUTED:
                    error.outcome = Outcome.UNKNOWN
                is_throttled = error.code == "THROTTLED"
                if not isinstance(error, UnavailableError) or (is_throttled and not self._retries_throttled):
                    raise
                self.transport.closed.wait(min(self.transport.choose_pause(error, pauses), deadline - now()))
                # An attempt that the deadline cuts off would make the outcome unknown.
                if is_throttled and deadline - now() < min(_THROTTLED_ATTEMPT_S_MIN, self.timeout / 4):
                    raise
                if now() >= deadline:
                    # A last attempt that had little time must not hide the reason.
                    if error.code == "TIMEOUT" and not_primary_message:
                        raise UnavailableError("NOT_PRIMARY", not_primary_message, error.outcome) from None
                    raise
                not_primary_message = error.message if error.code == "NOT_PRIMARY" else None
                if error.code == "TIMEOUT":
                    attempt_s *= 2

    def _attempt(self, method: str, request: bytes, timeout: float, deadline: float) -> bytes:
        with self.transport.attempt(min(timeout, deadline - now())) as channel:
            call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/synod.v1.Kv/{method}")
            response, finished = call.with_call(request, min(timeout, deadline - now()), self.transport.metadata)
            self.transport.adopt_timeline(finished)
            return response
