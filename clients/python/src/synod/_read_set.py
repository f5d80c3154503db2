"""The keys and ranges that a function has read, and the comparisons which hold while none of them has changed."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from ._range import KeyRange
from ._values import Entry
from .generated import synod_pb2 as pb


class Guard(NamedTuple):
    """A lock that must be held."""

    name: bytes
    token: int


@dataclass
class ReadSet:
    """The reads of one run. `keys` has `None` for an absent key, and includes all keys that exist in `ranges`."""

    guard: Guard | None
    keys: dict[bytes, Entry | None] = field(default_factory=dict)
    # The scanned ranges, each with the number of its keys. A range with two numbers fails its comparisons.
    ranges: set[tuple[KeyRange, int]] = field(default_factory=set)

    def is_empty(self) -> bool:
        """Whether there is nothing to compare."""
        return not (self.guard or self.keys or self.ranges)

    def knows(self, key: bytes) -> bool:
        return key in self.keys or any(key in scanned for scanned, _ in self.ranges)

    def agrees_with(self, entries: list[Entry]) -> bool:
        """Whether the entries of a scan match the earlier reads. A missing entry shows in the comparisons."""
        return all(self.keys.get(entry.key) == entry for entry in entries if self.knows(entry.key))

    def with_range(self, scanned: KeyRange, entries: list[Entry]) -> ReadSet:
        """Returns a copy that also has a range with all its entries."""
        keys = self.keys | {entry.key: entry for entry in entries}
        return ReadSet(self.guard, keys, self.ranges | {(scanned, len(entries))})

    def build_request(self) -> pb.TxnRequest:
        """Returns a transaction without operations that holds while everything is unchanged."""
        request = pb.TxnRequest()
        for key, entry in self.keys.items():
            request.compares.add(key=key, version=pb.VersionCondition(version=entry.version if entry else 0))
        if self.guard:
            request.compares.add(key=self.guard.name, version=pb.VersionCondition(version=self.guard.token))
        for scanned, count in self.ranges:
            condition = pb.CountCondition(start=scanned.start, end=scanned.end, count=count)
            request.compares.add(key=scanned.prefix, count=condition)
        return request
