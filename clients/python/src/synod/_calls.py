"""Retries unary calls, and tracks the outcome of a write over all its attempts."""

from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar, cast

import grpc
from google.protobuf.message import Message

from . import _acknowledgements, _gather, _replies, _sessions
from ._clock import backoff, now
from ._errors import AccessError, Error, LimitError, Outcome
from ._log_time import find_correction, stamp_exactly
from ._retries import Retries
from ._routes import Connection, Lane, Node, Route, may_pass_elsewhere
from ._threads import Result, Signal
from ._transport import MESSAGE_BYTES_MAX, Transport
from .generated import synod_pb2 as pb

# Maximum timeout of a call. The cluster accepts a retry for an hour of log time.
TIMEOUT_S_MAX = 1800
# Timeout of the first attempt. It doubles each time that it is exceeded.
ATTEMPT_S = 2.0
# Additional time for each byte of a request. It suffices to send and replicate the request at 1 MB/s.
_TRANSFER_S_PER_BYTE = 2e-6
# Minimum time left for the retry of a throttled call, and of any other refused one, unless that is over a quarter of
# the timeout.
_THROTTLED_ATTEMPT_S_MIN = 1.0
_REFUSED_ATTEMPT_S_MIN = 0.05
# Minimum number of concurrent calls that are gathered. For fewer, a batch costs more than it saves.
_GATHERED_CALLS_MIN = 8
# Maximum age of a call that counts as concurrent. Stuck calls must not make a single other thread pay for batches.
_CONCURRENT_S = 0.1
# Pause between two looks at a search for a node, which takes a few round trips.
_SEARCH_POLL_S = 0.01

Response = TypeVar("Response", bound=Message)
Write = pb.PutRequest | pb.AppendRequest | pb.DeleteRequest | pb.CasRequest | pb.IncrRequest | pb.ExpireRequest


@dataclass
class Caller:
    """Makes calls of the service `Kv`, each within `timeout` seconds. It blocks, unlike its subclass for asyncio.

    The calls for a lock have a `pin` for their session. Its holder's carry `lock_token`, so that no rate refuses them.
    A caller with a `route` makes one call, which continues the route of a failed wait.
    """

    transport: Transport
    timeout: float
    pin: _sessions.Pin | None = None
    lock_token: int | None = None
    retries_throttled: bool = True
    route: Route | None = None
    _gatherers: dict[Node, _gather.Gatherer] = field(init=False, default_factory=dict)
    # The start of each first attempt in progress. Changes of a list are atomic.
    _running: list[float] = field(init=False, default_factory=list)

    def __post_init__(self) -> None:
        if not 0 < self.timeout <= TIMEOUT_S_MAX:
            raise ValueError(f"timeout must be above 0 and at most {TIMEOUT_S_MAX} seconds, not {self.timeout}")

    async def read(self, method: str, request: Message, response: type[Response]) -> Response:
        # The checks of a lock would fill the timeline of a test.
        if (link := self.transport.link) and not self.lock_token:
            return await link.carry(method, request, partial(self._read, method, request, response))
        return await self._read(method, request, response)

    async def write(self, method: str, request: Write | pb.TxnRequest, response: type[Response]) -> Response:
        if link := self.transport.link:
            return await link.carry(
                method, request, partial(self._write, method, request, response), may_lose=not self.pin
            )
        return await self._write(method, request, response)

    def first_attempt_s(self, size: int) -> float:
        return min(ATTEMPT_S + size * _TRANSFER_S_PER_BYTE, self.timeout / 2)

    async def sleep(self, seconds: float) -> None:
        """Ends early if the client is closed."""
        self.transport.closed.wait(seconds)

    def make_signal(self) -> Signal:
        return Signal()

    async def offload(self, work: Callable[[], Result], deadline: float) -> Result:
        """Runs an attempt, which blocks. Raises an `Error` if that can't begin by the deadline."""
        return work()

    async def acknowledge(self, deadline: float) -> None:
        """Acknowledges the large replies that are due, also those of other calls."""
        transport = self.transport
        deadline = min(deadline, now() + _acknowledgements.TIMEOUT_S)
        if transport.replies.has_large() and not transport.closed.is_set():
            with suppress(Error):
                await self.offload(lambda: _acknowledgements.send_large(transport, deadline), deadline)

    async def finish(self, cleanup: Coroutine[Any, Any, Result]) -> Result:
        """Runs a cleanup that a cancellation must not stop."""
        return await cleanup

    async def learn_time(
        self, route: Route, write: Write | pb.TxnRequest, timeout: float, deadline: float
    ) -> Error | None:
        """Asks for the log time, unless the route's node has reported it lately. Fails if that doesn't greet.

        A node without a replica must ask the write's group. If that fails, the time may be old, and the result is why.
        """
        log_time = self.transport.log_time
        address = route.node.address
        if not log_time.is_fresh(address):
            await self._greet(route.node, route.choose_lane(0), timeout, deadline)
        if log_time.is_fresh(address):
            return None
        # This transaction only reads, and needs no right that the write doesn't need.
        key = _replies.find_first_key(write) if isinstance(write, pb.TxnRequest) else write.key
        probe = pb.TxnRequest(compares=[pb.TxnCompare(key=key, present=True)])
        try:
            response = await self._attempt(route, "Txn", probe, pb.TxnResponse, timeout, deadline)
        except Error as error:
            error.outcome = Outcome.NOT_EXECUTED
            return error
        log_time.hear(address, response.log_time)
        return None

    async def reroute(self, route: Route, deadline: float) -> None:
        """After a slow failure, moves the route to a node that knows a leader, or else to one that answers."""
        candidates = route.list_candidates()
        end = now() + min(ATTEMPT_S, (deadline - now()) / 2)
        if len(candidates) < 2 or now() >= end or not (search := self.transport.search(candidates, ATTEMPT_S)):
            return
        while not search.is_over() and now() < end:
            await self.sleep(_SEARCH_POLL_S)
        route.move_to(min(candidates, key=search.rank))

    async def _read(self, method: str, request: Message, response: type[Response]) -> Response:
        try:
            return await self._call(method, request, response)
        except Error as error:
            error.outcome = Outcome.NOT_EXECUTED
            raise

    async def _write(self, method: str, request: Write | pb.TxnRequest, response: type[Response]) -> Response:
        if isinstance(request, pb.TxnRequest) and _replies.may_be_large(request):
            return cast(Response, await self._transact(request))
        ticket = self.pin.open() if self.pin else _sessions.writes.open(1)
        try:
            ticket.stamp(request.session)
            result = await self._call(method, request, response)
            ticket.close()
        finally:
            ticket.close()
        return result

    async def _greet(self, node: Node, lane: Lane, timeout: float, deadline: float) -> None:
        self.transport.greet(node, lane, timeout, deadline - now())

    async def _transact(self, request: pb.TxnRequest) -> pb.TxnResponse:
        """Runs a transaction whose reply may be large. Even its failure may make the replies of others due."""
        deadline = now() + self.timeout
        try:
            response = await self._call_and_record(request)
        except Error:
            await self.acknowledge(deadline)
            raise
        await self.acknowledge(deadline)
        return response

    async def _call_and_record(self, request: pb.TxnRequest) -> pb.TxnResponse:
        reply_bytes = _replies.UNKNOWN_BYTES
        ticket = _sessions.writes.open(1, may_be_large=True)
        try:
            ticket.stamp(request.session)
            response = await self._call("Txn", request, pb.TxnResponse, ticket)
            reply_bytes = _replies.measure(response)
            return response
        except Error as error:
            if error.outcome is not Outcome.UNKNOWN:
                reply_bytes = 0
            raise
        finally:
            try:
                # The reply is known before it can be due, so the call that makes it due finds it.
                self.transport.replies.add(ticket, request, reply_bytes)
                ticket.close(reply_bytes)
            finally:
                ticket.close()

    async def _call(
        self, method: str, request: Message, response: type[Response], movable: _sessions.Ticket | None = None
    ) -> Response:
        """`movable` is the ticket of a transaction that may leave a full session."""
        size = request.ByteSize()
        if size > MESSAGE_BYTES_MAX:
            raise LimitError("TOO_LARGE", f"the request has {size} bytes, but a value may have only 8 MiB")
        deadline = now() + self.timeout
        timeout = self.first_attempt_s(size)
        route = self.route or Route(self.transport.nodes)
        try:
            result = await self._stamp_and_attempt(route, method, request, response, timeout, deadline, may_stamp=True)
        except Error as error:
            attempts = Attempts(self, timeout, deadline, only_reads=_only_reads(request))
            _record_failure(route, attempts, error)
        else:
            route.record_service()
            self.transport.retry_budget.record_success(took_token=False)
            return result
        return await self._retry(route, method, request, response, attempts, movable)

    async def _retry(
        self,
        route: Route,
        method: str,
        request: Message,
        response: type[Response],
        attempts: "Attempts",
        movable: _sessions.Ticket | None,
    ) -> Response:
        while True:
            await self.reroute(route, attempts.deadline)
            if (pause := attempts.next_start - now()) > 0:
                await self.sleep(pause)
            if attempts.is_over():
                raise attempts.final_error()
            if movable and attempts.may_change_session() and movable.may_be_crowded_out():
                # Only an acknowledgement makes room, and this transaction may be the one that holds it back.
                assert isinstance(request, pb.TxnRequest), "only transactions have large replies"
                attempts.record_new_session()
                movable.move()
                movable.stamp(request.session)
            if attempts.try_begin():
                try:
                    timeout, deadline, may_stamp = attempts.timeout, attempts.deadline, attempts.may_stamp()
                    result = await self._stamp_and_attempt(
                        route, method, request, response, timeout, deadline, may_stamp=may_stamp, ms=attempts.correction
                    )
                except Error as error:
                    _record_failure(route, attempts, error)
                else:
                    route.record_service()
                    attempts.record_success()
                    return result

    async def _stamp_and_attempt(
        self,
        route: Route,
        method: str,
        request: Message,
        response: type[Response],
        timeout: float,
        deadline: float,
        *,
        may_stamp: bool,
        ms: int | None = None,
    ) -> Response:
        """`ms` is the time for the stamp, if it isn't the client's."""
        log_time = self.transport.log_time
        write = request if isinstance(request, Write | pb.TxnRequest) and request.HasField("session") else None
        if write is not None and ms is not None:
            assert may_stamp, "P9: a write that may have run keeps its stamp"
            stamp_exactly(write.session, ms)
        elif write is not None and may_stamp:
            failure = await self.learn_time(route, write, timeout, deadline)
            # A node that denies the question also denies the write, and then names the right that the write lacks.
            if failure and may_pass_elsewhere(failure) and not isinstance(failure, AccessError):
                raise failure
            log_time.stamp(write.session)
        result = await self._attempt(route, method, request, response, timeout, deadline)
        log_time.hear_response(route.node.address, result)
        return result

    async def _attempt(
        self, route: Route, method: str, request: Message, response: type[Response], timeout: float, deadline: float
    ) -> Response:
        encoded = request.SerializeToString()
        if route.choose_lane(len(encoded)) is not Lane.FIRST:
            return response.FromString(self._send(route, method, encoded, timeout, deadline))
        began = now()
        result: Response | None = None
        try:
            self._running.append(began)
            if self._is_concurrent(began) and self._may_gather(method, len(encoded)):
                result = self._find_gatherer(route.node).attempt(method, request, len(encoded), timeout, deadline)
            if result is None:
                result = response.FromString(self._send(route, method, encoded, timeout, deadline))
            return result
        finally:
            with suppress(ValueError):
                self._running.remove(began)

    def _is_concurrent(self, began: float) -> bool:
        newest = self._running[-_GATHERED_CALLS_MIN:]
        return len(newest) == _GATHERED_CALLS_MIN and newest[0] > began - _CONCURRENT_S

    def _may_gather(self, method: str, size: int) -> bool:
        fits = size <= _gather.REQUEST_BYTES_MAX and method not in ("Scan", "ReleaseScan", "ReadKeys")
        return fits and not self.lock_token

    def _find_gatherer(self, node: Node) -> _gather.Gatherer:
        return self._gatherers.get(node) or self._gatherers.setdefault(node, _gather.Gatherer(self.transport, node))

    def _send(self, route: Route, method: str, request: bytes, timeout: float, deadline: float) -> bytes:
        mark = (("synod-lock-token", str(self.lock_token)),) if self.lock_token else ()

        def send(connection: Connection, timeout: float) -> bytes:
            metadata = self.transport.metadata + mark
            if link := self.transport.link:
                timeout = link.delay(connection.channel, method, request, timeout, metadata, self.transport.closed)
            call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = connection.channel.unary_unary(f"/synod.v1.Kv/{method}")
            response, finished = call.with_call(request, timeout, metadata)
            self.transport.read_headers(connection, finished)
            return response

        return self.transport.attempt(route.node, route.choose_lane(len(request)), timeout, deadline - now(), send)


def _record_failure(route: Route, attempts: "Attempts", error: Error) -> None:
    attempts.record_failure(error)
    if attempts.correction is None:
        route.record_failure(error)


def _only_reads(request: Message) -> bool:
    return not _replies.is_stored(request) if isinstance(request, pb.TxnRequest) else not isinstance(request, Write)


class Attempts:
    """The retries of one operation. Its caller waits until `next_start`, and then asks whether to go on."""

    def __init__(self, caller: Caller, timeout: float, deadline: float, *, only_reads: bool = False) -> None:
        self.timeout = timeout
        self.deadline = deadline
        self.next_start = 0.0
        # The time for the next attempt, which stays at the node that has named it.
        self.correction: int | None = None
        self._last_start = deadline
        self._caller = caller
        self._retries = Retries(caller.transport.endpoint_count)
        self._only_reads = only_reads
        self._may_be_executed = False
        self._needs_token = False
        self._is_session_refused = False
        self._token_pauses = backoff()

    def record_failure(self, error: Error) -> None:
        # A refusal says nothing about earlier attempts. Only the result of the execution does.
        self._may_be_executed |= error.outcome is Outcome.UNKNOWN
        self.correction = find_correction(error) if self.may_correct() else None
        self._is_session_refused = error.code == "BUSY" and error._status is grpc.StatusCode.RESOURCE_EXHAUSTED
        if error.code in ("ALREADY_ACKNOWLEDGED", "SEQUENCE_REUSED"):
            # A copy of this process uses the same session. Later writes need others.
            _sessions.forget_all()
        is_throttled = error.code == "THROTTLED"
        pause = self._retries.choose_pause(error)
        has_expired = error.code == "SESSION_EXPIRED" and not self.may_stamp()
        if pause is None or has_expired or (is_throttled and not self._caller.retries_throttled):
            self.next_start = self._last_start = now()
            return
        self.next_start = min(now() + pause, self.deadline)
        # An attempt that the deadline cuts off would make the outcome unknown.
        needed_s = _THROTTLED_ATTEMPT_S_MIN if is_throttled else _REFUSED_ATTEMPT_S_MIN
        self._last_start = self.deadline - (0 if self._may_be_executed else min(needed_s, self._caller.timeout / 4))
        self._needs_token = error.code == "BUSY" and not self._caller.lock_token
        self._token_pauses = backoff()
        if error.code == "TIMEOUT":
            self.timeout *= 2

    def record_success(self) -> None:
        self._caller.transport.retry_budget.record_success(took_token=self._needs_token)

    def may_stamp(self) -> bool:
        """Whether the next attempt may have a new time. The shard may have forgotten an attempt that ran (P9)."""
        return self._only_reads or not self._may_be_executed

    def may_correct(self) -> bool:
        """Whether the time of a refusal may be the next stamp. The call leaves a node that refuses its own time."""
        return self.may_stamp() and self.correction is None

    def may_change_session(self) -> bool:
        """Whether the last attempt found no room for its session, and no attempt ran or will ever run (P9)."""
        return self._is_session_refused and not self._may_be_executed

    def record_new_session(self) -> None:
        """The cluster isn't overloaded, so the next attempt needs no token."""
        assert not self._may_be_executed, "P9: a write that may have run keeps its session"
        self._is_session_refused = False
        self._needs_token = False

    def is_over(self) -> bool:
        return now() >= self._last_start

    def try_begin(self) -> bool:
        """Whether the next attempt may begin now. That of a closed client fails at once."""
        transport = self._caller.transport
        if transport.closed.is_set():
            return True
        if now() < self.next_start:
            return False
        if self._needs_token and not transport.retry_budget.take():
            self.next_start = min(now() + next(self._token_pauses), self._last_start)
            return False
        return True

    def final_error(self) -> Error:
        reason = self._retries.reason
        if self._may_be_executed and reason.outcome is Outcome.NOT_EXECUTED:
            reason.outcome = Outcome.UNKNOWN
        return reason
