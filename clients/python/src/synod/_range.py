"""Ranges of keys."""

from __future__ import annotations

from dataclasses import dataclass, replace

from ._values import Data, encode


@dataclass(frozen=True)
class KeyRange:
    """The keys with `prefix`, from `start` on and below `end`. The prefix selects the rights and shards of a read."""

    prefix: bytes
    start: bytes = b""
    end: bytes | None = None

    def __contains__(self, key: bytes) -> bool:
        return key.startswith(self.prefix) and self.start <= key and (self.end is None or key < self.end)

    def is_empty(self) -> bool:
        return max(self.prefix, self.start) not in self

    def is_whole_prefix(self) -> bool:
        return not self.start and self.end is None

    def after(self, key: bytes) -> KeyRange:
        return self.split_at(key, reverse=False)[1]

    def split_at(self, last: bytes, *, reverse: bool) -> tuple[KeyRange, KeyRange]:
        """Returns the part that a scan has covered when it has returned the key `last`, and the rest."""
        bound = last if reverse else last + b"\0"
        lower = replace(self, end=bound if self.end is None else min(self.end, bound))
        upper = replace(self, start=max(self.start, bound))
        return (upper, lower) if reverse else (lower, upper)


def encode_range(prefix: Data, start: Data, end: Data | None) -> KeyRange:
    return KeyRange(encode(prefix), encode(start), None if end is None else encode(end))
