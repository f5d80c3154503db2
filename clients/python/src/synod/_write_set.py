"""The writes of a function until its commit, and their effect on its reads."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from ._errors import PreconditionError
from ._range import KeyRange
from ._values import Entry
from .generated import synod_pb2 as pb

# Maximum length of a number, as in the nodes.
_NUMBER_BYTES_MAX = 20
_NUMBERS = range(-(2**63), 2**63)

Expiry = pb.TxnExpiry | pb.KeepDeadline


@dataclass
class WriteSet:
    """The writes of one run, by key. Only the first operation of a key can be a put or a delete."""

    operations: dict[bytes, list[pb.TxnOp]] = field(default_factory=dict)
    expiries: dict[bytes, Expiry] = field(default_factory=dict)

    def is_empty(self) -> bool:
        return not (self.operations or self.expiries)

    def add(self, key: bytes, operation: pb.TxnOp) -> None:
        if _is_replacement(operation):
            self.operations.pop(key, None)
            self.expiries.pop(key, None)
        self.operations.setdefault(key, []).append(operation)

    def replaces(self, key: bytes) -> bool:
        """Whether the value of a key no longer depends on the stored one."""
        operations = self.operations.get(key)
        return _is_replacement(operations[0]) if operations else False

    def copy_range(self, keys: KeyRange) -> WriteSet:
        """Returns the operations in a range. Later writes don't change the copy."""
        return WriteSet({key: list(operations) for key, operations in self.operations.copy().items() if key in keys})

    def apply(self, key: bytes, stored: Entry | None) -> Entry | None:
        """Returns the state of a key after its writes. A written value has version 0."""
        if key not in self.operations:
            return stored
        value = stored.value if stored else None
        for operation in self.operations[key]:
            if operation.HasField("put"):
                value = operation.put.value
            elif operation.HasField("append"):
                value = (value or b"") + operation.append.value
            elif operation.HasField("incr"):
                value = _increment(key, value, operation.incr.by)
            else:
                value = None
        return None if value is None else Entry(key, value, 0)

    def add_to(self, request: pb.TxnRequest) -> None:
        """Makes the writes the first branch of a transaction."""
        for operations in self.operations.values():
            request.then.extend(operations)
        for key, expiry in self.expiries.items():
            if isinstance(expiry, pb.KeepDeadline):
                request.compares.add(key=key, keep_deadline=expiry)
            else:
                request.expiries.append(expiry)


def _is_replacement(operation: pb.TxnOp) -> bool:
    return operation.WhichOneof("op") in ("put", "delete")


def _increment(key: bytes, value: bytes | None, by: int) -> bytes:
    text = b"0" if value is None else value
    if len(text) <= _NUMBER_BYTES_MAX and re.fullmatch(rb"[+-]?[0-9]+", text):
        number = int(text)
        if number in _NUMBERS and number + by in _NUMBERS:
            return b"%d" % (number + by)
    raise PreconditionError("NOT_A_NUMBER", f"the value of {key!r} or the result is not a 64-bit integer")
