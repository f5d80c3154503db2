"""Builds transactions, and decodes their results."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal

from ._calls import Caller
from ._replies import is_stored
from ._values import Data, Entry, Seconds, encode, to_ms
from .generated import synod_pb2 as pb

Relation = Literal["==", "!=", "<", ">"]
_RELATIONS = {"==": pb.EQUAL, "!=": pb.NOT_EQUAL, "<": pb.LESS, ">": pb.GREATER}


@dataclass(frozen=True)
class TxnResult:
    """Whether all conditions held, which is also its truth value, and the results of the branch that ran."""

    held: bool
    results: list[Entry | int | None]

    def __bool__(self) -> bool:
        return self.held


class Txn:
    """Conditions and operations for `Client.txn`. Each method changes the transaction and returns it."""

    # Whether the first comparison is that of `Lock.guard`.
    _is_guarded = False

    def __init__(self) -> None:
        self._request = pb.TxnRequest()
        self._is_otherwise = False

    # pickle can't find the generated classes by their names.
    def __getstate__(self) -> dict[str, Any]:
        return self.__dict__ | {"_request": self._request.SerializeToString()}

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.__dict__ = state | {"_request": pb.TxnRequest.FromString(state["_request"])}

    def when_present(self, key: Data) -> Txn:
        """Requires that the key exists."""
        return self._when(key, present=True)

    def when_absent(self, key: Data) -> Txn:
        """Requires that the key doesn't exist."""
        return self._when(key, present=False)

    def when_value(self, key: Data, relation: Relation, value: Data) -> Txn:
        """Compares the value byte by byte."""
        return self._when(key, value=pb.ValueCondition(relation=_parse(relation), value=encode(value)))

    def when_number(self, key: Data, relation: Relation | Literal["<=", ">="], number: int) -> Txn:
        """Compares the value as a decimal 64-bit number. An absent key counts as 0."""
        if (relation, number) in (("<=", 2**63 - 1), (">=", -(2**63))):
            raise ValueError(f"{relation} {number} is true for every number")
        if relation == "<=":
            return self.when_number(key, "<", number + 1)
        if relation == ">=":
            return self.when_number(key, ">", number - 1)
        return self._when(key, number=pb.NumberCondition(relation=_parse(relation), number=number))

    def when_version(self, key: Data, relation: Relation, version: int) -> Txn:
        """Compares the version. An absent key has version 0."""
        return self._when(key, version=pb.VersionCondition(relation=_parse(relation), version=version))

    def when_deadline(self, key: Data, deadline: int | None) -> Txn:
        """Requires the deadline that `Client.read_keys` returned. `None` holds for absent and for permanent keys."""
        return self._when(key, deadline=pb.DeadlineCondition(deadline=deadline))

    def otherwise(self) -> Txn:
        """Begins the operations that run if a condition doesn't hold."""
        self._is_otherwise = True
        return self

    def get(self, key: Data) -> Txn:
        """Reads a key. The result is an `Entry` or `None`."""
        return self._add(pb.TxnOp(get=encode(key)))

    def put(self, key: Data, value: Data) -> Txn:
        """Sets a key. The result is the value's length."""
        return self._add(pb.TxnOp(put=pb.TxnPut(key=encode(key), value=encode(value))))

    def append(self, key: Data, value: Data) -> Txn:
        """Appends to a value. The result is the new length."""
        return self._add(pb.TxnOp(append=pb.TxnPut(key=encode(key), value=encode(value))))

    def incr(self, key: Data, by: int = 1) -> Txn:
        """Adds to a number. The result is the sum."""
        return self._add(pb.TxnOp(incr=pb.TxnIncr(key=encode(key), by=by)))

    def delete(self, key: Data) -> Txn:
        """Removes a key. The result says whether it existed."""
        return self._add(pb.TxnOp(delete=encode(key)))

    def copy(self, key: Data, *, source: Data) -> Txn:
        """Gives `key` the state that `source` had before the transaction. The result says whether that existed."""
        return self._add(pb.TxnOp(copy=pb.TxnCopy(key=encode(key), source=encode(source))))

    def expire(self, key: Data, ttl: Seconds | None) -> Txn:
        """Like `Client.expire`. It runs after all operations of its branch, and has no result."""
        self._request.expiries.add(key=encode(key), ttl_ms=to_ms(ttl), otherwise=self._is_otherwise)
        return self

    def keep_deadline(self, key: Data) -> Txn:
        """Keeps the key's deadline although this branch overwrites it. `expire` takes precedence. It has no result."""
        return self._when(key, keep_deadline=pb.KeepDeadline(otherwise=self._is_otherwise))

    def _when(self, key: Data, **condition: object) -> Txn:
        self._request.compares.add(key=encode(key), **condition)
        return self

    def _add(self, operation: pb.TxnOp) -> Txn:
        (self._request.otherwise if self._is_otherwise else self._request.then).append(operation)
        return self


async def execute(caller: Caller, txn: Txn) -> TxnResult:
    # Each execution has its own sequence number, and threads may share a transaction.
    request = pb.TxnRequest()
    request.CopyFrom(txn._request)
    return decode(request, await send(caller, request))


async def send(caller: Caller, request: pb.TxnRequest) -> pb.TxnResponse:
    """A transaction that only reads has no session, so the node needs no log entry for it."""
    if is_stored(request):
        return await caller.write("Txn", request, pb.TxnResponse)
    return await caller.read("Txn", request, pb.TxnResponse)


def decode(request: pb.TxnRequest, response: pb.TxnResponse) -> TxnResult:
    """Ignores results beyond those of the request's branch."""
    operations = request.then if response.held else request.otherwise
    return TxnResult(response.held, list(map(_decode_result, operations, response.results)))


def _decode_result(operation: pb.TxnOp, result: pb.TxnResult) -> Entry | int | None:
    if result.HasField("value"):
        return Entry(operation.get, result.value.value, result.value.version) if result.value.found else None
    if result.HasField("existed"):
        return result.existed
    return result.length if result.HasField("length") else result.number


def _parse(relation: Relation) -> pb.Relation:
    if relation not in _RELATIONS:
        raise ValueError(f"a relation is one of {', '.join(_RELATIONS)}, or <= or >= in when_number, not {relation!r}")
    return _RELATIONS[relation]
