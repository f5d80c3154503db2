"""The operations of the store."""

from __future__ import annotations

import math
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from . import _batch
from ._batch import Batch
from ._calls import Caller
from ._errors import PreconditionError
from ._lock import Lock, acquire
from ._read_keys import KeysRead, read_keys
from ._tls import Tls
from ._transport import MESSAGE_BYTES_MAX, Transport
from ._txn import Txn, TxnResult, execute
from ._values import Data, Entry, Seconds, encode, to_ms, to_seconds
from ._watch import Watch
from .generated import synod_pb2 as pb

# Maximum number of entries that a node returns at once.
_PAGE_ENTRIES_MAX = 1000


class Client:
    """A client that threads can share. Reads are linearizable, and a write takes effect at most once.

    `endpoints` has the nodes' `HOST:PORT`, as a list or separated by commas. Each call is retried for up to `timeout`,
    and then raises an `Error`. A time is a number of seconds or a `timedelta`, and text is encoded as UTF-8. `tls` may
    be just the path of the authority's PEM file.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str],
        *,
        timeout: Seconds = 10,
        tls: Tls | str | Path | None = None,
        token: str | None = None,
    ) -> None:
        self._caller = Caller(Transport(endpoints, tls, token), to_seconds(timeout, "timeout"))

    def get(self, key: Data) -> bytes | None:
        """Returns the value, or `None` if the key is absent."""
        entry = self.get_entry(key)
        return entry.value if entry else None

    def get_entry(self, key: Data) -> Entry | None:
        """Returns the value with its version, or `None` if the key is absent."""
        response = self._caller.read("Get", pb.GetRequest(key=encode(key)), pb.GetResponse)
        return Entry(encode(key), response.value, response.version) if response.found else None

    def mget(self, keys: Data | Iterable[Data], /, *more: Data) -> list[bytes | None]:
        """Reads up to 4,096 keys atomically, given as a list or one by one. An absent key has `None` as its value."""
        txn = Txn()
        names = [encode(keys), *more] if isinstance(keys, str | bytes | bytearray) else [*keys, *more]
        for key in names:
            txn.get(key)
        results = self.txn(txn).results if names else []
        return [found.value if isinstance(found, Entry) else None for found in results]

    def read_keys(self, keys: Data | Iterable[Data]) -> KeysRead:
        """Reads up to 4,096 keys with their versions and deadlines. It makes one call for each of their groups."""
        names = [keys] if isinstance(keys, str | bytes | bytearray) else keys
        return read_keys(self._caller, [encode(key) for key in names])

    def put(self, key: Data, value: Data, *, ttl: Seconds | None = None) -> int:
        """Sets a key, and returns its version. Without `ttl`, the key becomes permanent."""
        request = pb.PutRequest(key=encode(key), value=encode(value), ttl_ms=to_ms(ttl))
        return self._caller.write("Put", request, pb.WriteResponse).version

    def append(self, key: Data, value: Data) -> int:
        """Appends to a value, and returns the new length. An absent key counts as empty."""
        request = pb.AppendRequest(key=encode(key), value=encode(value))
        return self._caller.write("Append", request, pb.WriteResponse).length

    def incr(self, key: Data, by: int = 1) -> int:
        """Adds to a decimal 64-bit number, and returns the sum. An absent key counts as 0."""
        return self._caller.write("Incr", pb.IncrRequest(key=encode(key), by=by), pb.IncrResponse).value

    def delete(self, key: Data) -> bool:
        """Removes a key, and returns whether it existed."""
        return self._caller.write("Delete", pb.DeleteRequest(key=encode(key)), pb.DeleteResponse).existed

    def cas(self, key: Data, expected: Data | None, value: Data, *, ttl: Seconds | None = None) -> bool:
        """Sets a key if it has the value `expected`, where `None` means absent. Returns whether it did."""
        if expected is not None and ttl is not None:
            return self.txn(Txn().when_value(key, "==", expected).put(key, value).expire(key, ttl)).held
        old = None if expected is None else encode(expected)
        request = pb.CasRequest(key=encode(key), expected=old, value=encode(value), ttl_ms=to_ms(ttl))
        try:
            self._caller.write("Cas", request, pb.WriteResponse)
        except PreconditionError as error:
            if error.code != "MISMATCH":
                raise
            return False
        return True

    def expire(self, key: Data, ttl: Seconds | None) -> bool:
        """Lets a key expire after `ttl`, or never if that is `None`. Returns whether the key exists."""
        request = pb.ExpireRequest(key=encode(key), ttl_ms=to_ms(ttl))
        return self._caller.write("Expire", request, pb.ExpireResponse).exists

    def ttl(self, key: Data) -> float | None:
        """Returns the time until a key expires: `math.inf` if it is permanent, and `None` if it is absent."""
        response = self._caller.read("Ttl", pb.TtlRequest(key=encode(key)), pb.TtlResponse)
        if not response.exists:
            return None
        return response.ttl_ms / 1000 if response.HasField("ttl_ms") else math.inf

    def txn(self, txn: Txn) -> TxnResult:
        """Executes a transaction atomically."""
        return execute(self._caller, txn)

    def batch(self, batch: Batch) -> list[Any]:
        """Executes independent operations concurrently and in any order. Returns their results in the batch's order.

        If some fail, the others still run, and `BatchError` has the result or the error of each.
        """
        return _batch.execute(self._caller, batch)

    def scan(
        self, prefix: Data = "", *, after: Data = "", keys_only: bool = False, limit: int | None = None
    ) -> Iterator[Entry]:
        """Yields the entries with a prefix in key order, at most `limit`. It reads page by page, not a snapshot."""
        if limit is not None and (not isinstance(limit, int) or limit < 0):
            raise ValueError(f"limit is a whole number of at least 0, not {limit!r}")
        request = pb.ScanRequest(prefix=encode(prefix), after=encode(after), keys_only=keys_only)
        left = sys.maxsize if limit is None else limit
        while left > 0:
            request.limit = min(left, _PAGE_ENTRIES_MAX)
            page = self._caller.read("Scan", request, pb.ScanResponse)
            for pair in page.pairs[:left]:
                yield Entry(pair.key, pair.value, pair.version)
                request.after = pair.key
            left = 0 if page.done else left - len(page.pairs)

    def watch(
        self,
        prefix: Data = "",
        *,
        exact: bool = False,
        with_state: bool = False,
        previous: bool = False,
        cursor: bytes = b"",
    ) -> Watch:
        """Watches the keys with a prefix, or one key if `exact`. It reports every change after this call returns.

        `with_state` begins with the existing keys, `previous` adds old values, and `cursor` continues an earlier watch.
        """
        # With this limit, no event comes in pieces.
        request = pb.WatchRequest(
            cursor=cursor, with_state=with_state, previous=previous, max_response_bytes=MESSAGE_BYTES_MAX
        )
        if exact:
            request.key = encode(prefix)
        else:
            request.prefix = encode(prefix)
        return Watch(self._caller, request)

    def lock(self, name: Data, *, ttl: Seconds = 12, wait: Seconds = math.inf) -> Lock:
        """Acquires a lock, and renews it in the background. It isn't reentrant.

        It waits while another client has it, and while the cluster is unavailable or full. No attempt begins later
        than `wait`. If the holder vanishes, others have to wait for `ttl`.
        """
        return acquire(self._caller, encode(name), to_seconds(ttl, "ttl"), to_seconds(wait, "wait"))

    def close(self) -> None:
        """Cancels all calls, and ends all watches. Locks that weren't released are lost, and expire."""
        self._caller.transport.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
