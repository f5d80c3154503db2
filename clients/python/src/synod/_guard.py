"""Runs the transactions of `Lock.guard`. Once the lock is lost, they fail, and neither branch runs.

The cluster knows only comparisons, and runs `otherwise` if any of them fails. So the first request never writes there,
and reads the lock's key to show which one has failed. If the user's `otherwise` writes, a second request runs it. That
request requires the lock, and a state in which the user's conditions are known to fail.
"""

from collections.abc import Iterable
from dataclasses import replace

from ._calls import Caller
from ._clock import backoff, now
from ._errors import ConflictError, lock_lost
from ._read_keys import read_keys
from ._txn import Txn, TxnResult, decode, send
from .generated import synod_pb2 as pb

# Maximum number of operations in a branch, as in the nodes.
_OPERATIONS_MAX = 4096


async def execute(caller: Caller, txn: Txn) -> TxnResult:
    """The transaction's first comparison is the one with the lock's token."""
    request = txn._request
    guarded = _Guarded(caller, request)
    if not guarded.conditions:
        return decode(request, await guarded.try_then([]))
    reads = [operation.get for operation in request.otherwise if operation.HasField("get")]
    if len(reads) == len(request.otherwise) < _OPERATIONS_MAX and not any(it.otherwise for it in request.expiries):
        return decode(request, await guarded.try_then(reads))
    pauses = backoff()
    while True:
        response = await guarded.try_then(_list_keys(guarded.conditions))
        if response.held:
            return decode(request, response)
        if (failing := await guarded.describe_failure(response)) and (result := await guarded.try_otherwise(failing)):
            return replace(result, held=False)
        await caller.sleep(min(next(pauses), guarded.deadline - now()))


class _Guarded:
    """The requests for one transaction. They share its timeout, and at most one of them writes."""

    def __init__(self, caller: Caller, request: pb.TxnRequest) -> None:
        self.deadline = now() + caller.timeout
        self._guard, *others = request.compares
        self.conditions = [it for it in others if not it.HasField("keep_deadline")]
        self._caller = caller
        self._request = request
        self._is_first = True

    async def try_then(self, keys: list[bytes]) -> pb.TxnResponse:
        """Runs the first branch, or else reads these keys."""
        request = pb.TxnRequest(then=self._request.then)
        request.compares.extend(it for it in self._request.compares if not it.keep_deadline.otherwise)
        request.expiries.extend(it for it in self._request.expiries if not it.otherwise)
        return await self._send_or_read(request, keys)

    async def describe_failure(self, response: pb.TxnResponse) -> list[pb.TxnCompare]:
        """Returns comparisons that hold only while a condition fails. It is empty if none fails any more."""
        deadlines = [it for it in self.conditions if it.HasField("deadline")]
        others = [it for it in self.conditions if not it.HasField("deadline")]
        # A deadline changes without a new version, so the versions describe only the other conditions.
        if deadlines:
            read = await read_keys(self._in_time(), [it.key for it in deadlines], pb.LINEARIZABLE)
            for condition, state in zip(deadlines, read.states, strict=True):
                found = pb.DeadlineCondition(deadline=state.deadline if state else None)
                if found != condition.deadline:
                    return [pb.TxnCompare(key=condition.key, deadline=found)]
            response = await self._send_or_read(pb.TxnRequest(compares=[self._guard, *others]), _list_keys(others))
            if response.held:
                return []
        keys = _list_keys(others)
        versions = [pb.VersionCondition(version=result.value.version) for result in response.results[: len(keys)]]
        return [pb.TxnCompare(key=key, version=version) for key, version in zip(keys, versions, strict=True)]

    async def try_otherwise(self, failing: list[pb.TxnCompare]) -> TxnResult:
        """Runs the second branch as the first one of a request that has no other."""
        request = pb.TxnRequest(compares=[self._guard, *failing], then=self._request.otherwise)
        for compare in self._request.compares:
            if compare.keep_deadline.otherwise:
                request.compares.add(key=compare.key, keep_deadline=pb.KeepDeadline())
        for expiry in self._request.expiries:
            if expiry.otherwise:
                request.expiries.append(expiry)
                request.expiries[-1].otherwise = False
        return decode(request, await send(self._in_time(), request))

    async def _send_or_read(self, request: pb.TxnRequest, keys: list[bytes]) -> pb.TxnResponse:
        """If a comparison fails, the results begin with these keys. Raises if the lock is lost."""
        name = self._guard.key
        if self.conditions and name not in keys:
            keys = [*keys, name]
        request.otherwise.extend(pb.TxnOp(get=key) for key in keys)
        response = await send(self._in_time(), request)
        if response.held or (keys and response.results[keys.index(name)].value.version == self._guard.version.version):
            return response
        raise lock_lost(name, "neither branch has run")

    def _in_time(self) -> Caller:
        """The first request has the client's own caller, since only the calls of that one share batches."""
        if self._is_first:
            self._is_first = False
            return self._caller
        if (left := self.deadline - now()) <= 0:
            raise ConflictError("CONFLICT", "the time ran out before `otherwise` could run: the keys may be busy")
        return replace(self._caller, timeout=min(left, self._caller.timeout))


def _list_keys(conditions: Iterable[pb.TxnCompare]) -> list[bytes]:
    return list(dict.fromkeys(condition.key for condition in conditions))
