"""Keys, values and times to live."""

import json
import math
from collections.abc import Iterable
from datetime import timedelta
from typing import Any, Literal, NamedTuple, NoReturn

from ._errors import PreconditionError

Data = str | bytes
Seconds = float | timedelta
Consistency = Literal["linearizable", "lease", "stale"]


class Entry(NamedTuple):
    """A key with its value. The version grows with each change of the key."""

    key: bytes
    value: bytes
    version: int

    def json(self) -> Any:
        """Parses the value, like `Client.get_json`."""
        return decode_json(self.key, self.value)


def encode(data: Data) -> bytes:
    if isinstance(data, str):
        return data.encode()
    # Protobuf would take None for the empty key, and bytes(3) is three zeros.
    if not isinstance(data, bytes | bytearray | memoryview):
        raise TypeError(f"keys and values are str or bytes, not {type(data).__name__}")
    return bytes(data)


def encode_keys(keys: Data | Iterable[Data], *more: Data) -> list[bytes]:
    """Takes a list of keys, or the keys one by one."""
    first = [keys] if isinstance(keys, str | bytes | bytearray) else keys
    return [encode(key) for key in (*first, *more)]


def encode_json(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode()


def decode_json(key: Data, value: bytes | None) -> Any:
    try:
        # From bytes, Python would also take UTF-16, which other clients refuse.
        return None if value is None else json.loads(value.decode(), parse_constant=_refuse_constant)
    except (ValueError, RecursionError) as error:
        raise PreconditionError("DECODE", f"the value of {encode(key)!r} isn't JSON: {error}") from None


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is no number")


def to_seconds(time: Seconds, name: str) -> float:
    if isinstance(time, timedelta):
        return time.total_seconds()
    if not hasattr(time, "__float__"):
        raise TypeError(f"{name} is a number of seconds or a timedelta, not {type(time).__name__}")
    return float(time)


def to_ms(ttl: Seconds | None) -> int | None:
    if ttl is None:
        return None
    ttl = to_seconds(ttl, "ttl")
    if not 0 < ttl < math.inf:
        raise ValueError(f"ttl is a positive number of seconds, not {ttl}")
    return math.ceil(ttl * 1000)
