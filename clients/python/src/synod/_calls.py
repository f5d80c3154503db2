"""Retries unary calls, and tracks the outcome of a write over all its attempts."""

from contextlib import nullcontext
from dataclasses import dataclass
from typing import TypeVar

import grpc
from google.protobuf.message import Message

from . import _sessions
from ._clock import backoff, now
from ._errors import Error, LimitError, Outcome
from ._retries import Retries
from ._transport import MESSAGE_BYTES_MAX, Transport
from .generated import synod_pb2 as pb

# Maximum timeout of a call. The cluster recognizes a retry for 50 minutes.
TIMEOUT_S_MAX = 1800
# Timeout of the first attempt. It doubles each time that it is exceeded.
ATTEMPT_S = 2.0
# Additional time for each byte of a request. It suffices to send and replicate the request at 1 MB/s.
_TRANSFER_S_PER_BYTE = 2e-6
# Minimum time left for the retry of a throttled call, and of any other refused one, unless that is over a quarter of
# the timeout.
_THROTTLED_ATTEMPT_S_MIN = 1.0
_REFUSED_ATTEMPT_S_MIN = 0.05

Response = TypeVar("Response", bound=Message)
Write = pb.PutRequest | pb.AppendRequest | pb.DeleteRequest | pb.CasRequest | pb.IncrRequest | pb.ExpireRequest


@dataclass
class Caller:
    """Makes calls of the service `Kv`, each within `timeout` seconds.

    The calls for a lock have their own `session`. Those of its holder carry `lock_token`, so that no rate refuses them.
    """

    transport: Transport
    timeout: float
    session: _sessions.Session | None = None
    lock_token: int | None = None
    retries_throttled: bool = True

    def __post_init__(self) -> None:
        if not 0 < self.timeout <= TIMEOUT_S_MAX:
            raise ValueError(f"timeout must be above 0 and at most {TIMEOUT_S_MAX} seconds, not {self.timeout}")

    def read(self, method: str, request: Message, response: type[Response]) -> Response:
        try:
            return response.FromString(self._call(method, request.SerializeToString()))
        except Error as error:
            error.outcome = Outcome.NOT_EXECUTED
            raise

    def write(self, method: str, request: Write | pb.TxnRequest, response: type[Response]) -> Response:
        with nullcontext(self.session) if self.session else _sessions.borrow() as session:
            request.session.CopyFrom(session.begin_write())
            return response.FromString(self._call(method, request.SerializeToString()))

    def _call(self, method: str, request: bytes) -> bytes:
        if len(request) > MESSAGE_BYTES_MAX:
            raise LimitError("TOO_LARGE", f"the request has {len(request)} bytes, but a value may have only 8 MiB")
        deadline = now() + self.timeout
        attempt_s = min(ATTEMPT_S + len(request) * _TRANSFER_S_PER_BYTE, self.timeout / 2)
        retries = Retries(self.transport.endpoint_count)
        may_be_executed = needs_token = False
        while True:
            try:
                response = self._attempt(method, request, attempt_s, deadline)
            except Error as failure:
                error = failure
            else:
                self.transport.retry_budget.record_success(took_token=needs_token)
                return response
            # A refusal says nothing about earlier attempts. Only the result of the execution does.
            may_be_executed |= error.outcome is Outcome.UNKNOWN
            is_throttled = error.code == "THROTTLED"
            pause = retries.choose_pause(error)
            if pause is None or (is_throttled and not self.retries_throttled):
                break
            self.transport.closed.wait(min(pause, deadline - now()))
            # An attempt that the deadline cuts off would make the outcome unknown.
            needed_s = _THROTTLED_ATTEMPT_S_MIN if is_throttled else _REFUSED_ATTEMPT_S_MIN
            last_start = deadline - (0 if may_be_executed else min(needed_s, self.timeout / 4))
            needs_token = error.code == "BUSY" and not self.lock_token
            if needs_token:
                self._wait_for_token(last_start)
            if now() >= last_start:
                break
            if error.code == "TIMEOUT":
                attempt_s *= 2
        reason = retries.reason
        if may_be_executed and reason.outcome is Outcome.NOT_EXECUTED:
            reason.outcome = Outcome.UNKNOWN
        raise reason

    def _wait_for_token(self, until: float) -> None:
        for pause in backoff():
            if now() >= until or self.transport.closed.is_set() or self.transport.retry_budget.take():
                return
            self.transport.closed.wait(min(pause, until - now()))

    def _attempt(self, method: str, request: bytes, timeout: float, deadline: float) -> bytes:
        mark = (("synod-lock-token", str(self.lock_token)),) if self.lock_token else ()
        with self.transport.attempt(min(timeout, deadline - now())) as channel:
            call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/synod.v1.Kv/{method}")
            response, finished = call.with_call(request, min(timeout, deadline - now()), self.transport.metadata + mark)
            self.transport.adopt_timeline(finished)
            return response
