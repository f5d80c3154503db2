"""Builds batches, retries their failed operations, and decodes their results."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable
from functools import partial
from operator import attrgetter
from typing import Any

from . import _sessions
from ._calls import Attempts, Caller, Write
from ._clock import now
from ._errors import BatchError, ClosedError, Error, LimitError, Outcome
from ._exchange import OPERATIONS_MAX, Deliver, Exchange, find_write, set_session
from ._log_time import find_correction, stamp_exactly
from ._routes import Route, may_pass_elsewhere
from ._values import Data, Seconds, encode, to_ms
from .generated import synod_pb2 as pb

# Maximum size of a batch. With its sessions, it fits into one message.
_BYTES_MAX = 17 << 20
# Maximum time for which a retry waits for others. Their random pauses would otherwise split a batch into many calls.
_RETRY_SPREAD_S = 0.25
_DECODERS: dict[str, Callable[[Any], Any]] = {
    "get": lambda response: response.value if response.found else None,
    "put": attrgetter("version"),
    "append": attrgetter("length"),
    "incr": attrgetter("value"),
    "delete": attrgetter("existed"),
    "cas": lambda _: True,
    "expire": attrgetter("exists"),
}

# Writes that certainly haven't run, each with the session that gets the time before it is sent.
Unsent = list[tuple[Write | pb.TxnRequest, pb.Session]]


class Batch:
    """Up to 1,024 independent operations for `Client.batch`. Each method adds one, and returns the batch.

    An operation has the same result as the method of `Client` with its name.
    """

    def __init__(self) -> None:
        self._operations: list[tuple[str, dict[str, object]]] = []

    def __len__(self) -> int:
        return len(self._operations)

    def get(self, key: Data) -> Batch:
        """Reads a value."""
        return self._add("get", {"key": encode(key)})

    def put(self, key: Data, value: Data, *, ttl: Seconds | None = None) -> Batch:
        """Sets a key."""
        return self._add("put", {"key": encode(key), "value": encode(value), "ttl_ms": to_ms(ttl)})

    def append(self, key: Data, value: Data) -> Batch:
        """Appends to a value."""
        return self._add("append", {"key": encode(key), "value": encode(value)})

    def incr(self, key: Data, by: int = 1) -> Batch:
        """Adds to a number."""
        return self._add("incr", {"key": encode(key), "by": by})

    def delete(self, key: Data) -> Batch:
        """Removes a key."""
        return self._add("delete", {"key": encode(key)})

    def cas(self, key: Data, expected: Data | None, value: Data) -> Batch:
        """Sets a key if it has the value `expected`, where `None` means absent."""
        old = None if expected is None else encode(expected)
        return self._add("cas", {"key": encode(key), "expected": old, "value": encode(value)})

    def expire(self, key: Data, ttl: Seconds | None) -> Batch:
        """Lets a key expire after `ttl`, or never."""
        return self._add("expire", {"key": encode(key), "ttl_ms": to_ms(ttl)})

    def _add(self, name: str, fields: dict[str, object]) -> Batch:
        self._operations.append((name, fields))
        return self


async def execute(caller: Caller, batch: Batch, consistency: pb.Consistency) -> list[Any]:
    if len(batch) > OPERATIONS_MAX:
        raise LimitError("TOO_LARGE", f"the batch has {len(batch)} operations, but may have only {OPERATIONS_MAX}")
    request = pb.BatchRequest()
    add = request.operations.add
    for name, fields in batch._operations:
        operation = add(**{name: fields})
        if consistency and name == "get":
            operation.get.consistency = consistency
    if (size := request.ByteSize()) > _BYTES_MAX:
        raise LimitError("TOO_LARGE", f"the batch has {size} bytes, but may have only 17 MiB")
    if not batch:
        return []
    ticket = _sessions.writes.open(len(batch))
    try:
        ticket.stamp(request.session)
        first_write = next(filter(None, map(find_write, request.operations)), None)
        call = partial(run_operations, caller, request, size, [(first_write, request.session)] if first_write else [])
        link = caller.transport.link
        results = await (link.carry("Batch", request, call, may_lose=bool(first_write)) if link else call())
        ticket.close()
    finally:
        ticket.close()
    failed = []
    for index, ((name, _), result) in enumerate(zip(batch._operations, results, strict=True)):
        if not isinstance(result, Error):
            results[index] = _DECODERS[name](result)
        elif result.code == "MISMATCH":
            results[index] = False
        else:
            failed.append(index)
            if name == "get":
                result.outcome = Outcome.NOT_EXECUTED
    if failed and all(map(_ends_client, results)):
        raise _merge(results)
    if failed:
        first = results[failed[0]]
        message = f"{len(failed)} of {len(batch)} operations failed, first operation {failed[0]}: {first.message}"
        error = BatchError(first.code, message, Outcome.UNKNOWN)
        error.operation = failed[0]
        error.results = results
        raise error
    return results


def _ends_client(result: object) -> bool:
    """Whether a result is an error that all further calls of the client get too."""
    return isinstance(result, ClosedError) or (isinstance(result, Error) and result.code == "ANOTHER_CLUSTER")


def _merge(errors: list[Error]) -> Error:
    """Returns an error whose outcome holds for the whole batch."""
    return next((error for error in errors if error.outcome is Outcome.UNKNOWN), errors[0])


async def run_operations(
    caller: Caller, request: pb.BatchRequest, size: int, unsent: Unsent, on_success: Deliver | None = None
) -> list[Any]:
    """Returns the response or the last error of each operation. Retries that are due together share a call.

    `unsent` covers all sessions of the request. `on_success` gets each response as soon as it arrives.
    """
    transport = caller.transport
    deadline = now() + caller.timeout
    timeout = caller.first_attempt_s(size)
    route = Route(transport.nodes)
    indices = range(len(request.operations))
    results = await _attempt(caller, route, lambda: request, unsent, indices, timeout, deadline, on_success)
    pending = {index: Attempts(caller, timeout, deadline) for index, it in enumerate(results) if isinstance(it, Error)}
    transport.retry_budget.record_success(took_token=False, count=len(results) - len(pending))
    for index, attempts in pending.items():
        attempts.record_failure(results[index])
        set_session(request.operations[index], request.session, index)
    while pending:
        await caller.reroute(route, deadline)
        starts = [attempts.next_start for attempts in pending.values()]
        latest = min(starts) + min(_RETRY_SPREAD_S, caller.timeout / 8)
        await caller.sleep(max(start for start in starts if start <= latest) - now())
        due = []
        for index, attempts in list(pending.items()):
            if attempts.is_over():
                results[index] = pending.pop(index).final_error()
            elif attempts.try_begin():
                due.append(index)
        if due:
            unsent = []
            for index in due:
                if pending[index].may_stamp() and (write := find_write(request.operations[index])):
                    if (ms := pending[index].correction) is None:
                        unsent.append((write, write.session))
                    else:
                        stamp_exactly(write.session, ms)
            correctable = [position for position, index in enumerate(due) if pending[index].may_correct()]
            again = partial(pb.BatchRequest, operations=[request.operations[index] for index in due])
            timeout = max(pending[index].timeout for index in due)
            on_retried = _renumber(on_success, due) if on_success else None
            retried = await _attempt(caller, route, again, unsent, correctable, timeout, deadline, on_retried)
            for index, result in zip(due, retried, strict=True):
                if isinstance(result, Error):
                    pending[index].record_failure(result)
                else:
                    pending.pop(index).record_success()
                    results[index] = result
    return results


def _renumber(deliver: Deliver, indices: list[int]) -> Deliver:
    return lambda position, result: deliver(indices[position], result)


async def _attempt(
    caller: Caller,
    route: Route,
    build: Callable[[], pb.BatchRequest],
    unsent: Unsent,
    correctable: Iterable[int],
    timeout: float,
    deadline: float,
    on_success: Deliver | None,
) -> list[Any]:
    """Returns the response or the error of each operation. The route moves on if that may help one of them.

    `build` runs after `unsent` has got the time. The route stays if the node names a lower time for an operation at one
    of the positions `correctable`.
    """
    log_time = caller.transport.log_time
    try:
        if unsent:
            # The failure of one operation's group must not stop the others.
            await caller.learn_time(route, unsent[0][0], timeout, deadline)
    except Error as error:
        route.record_failure(error)
        return [copy.copy(error) for _ in build().operations]
    for _, session in unsent:
        log_time.stamp(session)
    request = build()
    results: list[Any] = [None] * len(request.operations)

    def deliver(position: int, result: object) -> None:
        results[position] = result
        if on_success and not isinstance(result, Error):
            on_success(position, result)

    exchange = Exchange(caller.transport, route.node, request, deliver if on_success else results.__setitem__)
    lane = route.choose_lane(request.ByteSize())
    try:
        await caller.offload(lambda: exchange.run(lane, timeout, deadline - now()), deadline)
    except Error as error:
        return [copy.copy(error) for _ in results]
    log_time.hear_response(route.node.address, next((it for it in results if hasattr(it, "log_time")), None))
    movable = [it for it in results if isinstance(it, Error) and may_pass_elsewhere(it)]
    if len(movable) < len(results):
        route.record_service()
    if movable and all(find_correction(results[position]) is None for position in correctable):
        route.record_failure(movable[0])
    return results
