"""The operations of the store. The client for asyncio inherits them, and the blocking client wraps them."""

import math
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from . import _batch, _guard, _prefix, _scan
from ._batch import Batch
from ._calls import Caller
from ._errors import PreconditionError
from ._range import encode_range
from ._read_keys import KeysRead, read_keys
from ._scan import ScanOptions
from ._txn import Txn, TxnResult, execute
from ._values import Consistency, Data, Entry, Seconds, decode_json, encode, encode_json, encode_keys, to_ms, to_seconds
from .generated import synod_pb2 as pb

_CONSISTENCIES = {"linearizable": pb.LINEARIZABLE, "lease": pb.LEASE, "stale": pb.STALE}


class Operations:
    """The `timeout` and `consistency` of a call replace those of the client."""

    def __init__(self, caller: Caller, consistency: Consistency) -> None:
        self._caller = caller
        self._consistency = _parse(consistency)

    async def get(
        self, key: Data, *, timeout: Seconds | None = None, consistency: Consistency | None = None
    ) -> bytes | None:
        """Returns the value, or `None` if the key is absent."""
        entry = await self.get_entry(key, timeout=timeout, consistency=consistency)
        return entry.value if entry else None

    async def get_entry(
        self, key: Data, *, timeout: Seconds | None = None, consistency: Consistency | None = None
    ) -> Entry | None:
        """Returns the value with its version, or `None` if the key is absent."""
        request = pb.GetRequest(key=encode(key), consistency=self._choose(consistency))
        response = await self._within(timeout).read("Get", request, pb.GetResponse)
        return Entry(encode(key), response.value, response.version) if response.found else None

    async def get_json(
        self, key: Data, *, timeout: Seconds | None = None, consistency: Consistency | None = None
    ) -> Any:
        """Returns the parsed value, or `None` if it is absent or `null`. If it isn't JSON, the code is `DECODE`."""
        return decode_json(key, await self.get(key, timeout=timeout, consistency=consistency))

    async def mget(
        self, keys: Data | Iterable[Data], /, *more: Data, timeout: Seconds | None = None
    ) -> list[bytes | None]:
        """Reads up to 4,096 keys atomically, given as a list or one by one. An absent key has `None` as its value."""
        request = pb.TxnRequest(then=[pb.TxnOp(get=key) for key in encode_keys(keys, *more)])
        if not request.then:
            return []
        response = await self._within(timeout).read("Txn", request, pb.TxnResponse)
        return [result.value.value if result.value.found else None for result in response.results]

    async def read_keys(
        self, keys: Data | Iterable[Data], *, timeout: Seconds | None = None, consistency: Consistency | None = None
    ) -> KeysRead:
        """Reads up to 4,096 keys with their versions and deadlines. It makes one call for each of their groups."""
        return await read_keys(self._within(timeout), encode_keys(keys), self._choose(consistency))

    async def put(self, key: Data, value: Data, *, ttl: Seconds | None = None, timeout: Seconds | None = None) -> int:
        """Sets a key, and returns its version. Without `ttl`, the key becomes permanent."""
        request = pb.PutRequest(key=encode(key), value=encode(value), ttl_ms=to_ms(ttl))
        return (await self._within(timeout).write("Put", request, pb.WriteResponse)).version

    async def put_json(
        self, key: Data, value: object, *, ttl: Seconds | None = None, timeout: Seconds | None = None
    ) -> int:
        """Like `put`, with the value as compact JSON. NaN and infinity raise `ValueError`."""
        return await self.put(key, encode_json(value), ttl=ttl, timeout=timeout)

    async def append(self, key: Data, value: Data, *, timeout: Seconds | None = None) -> int:
        """Appends to a value, and returns the new length. An absent key counts as empty."""
        request = pb.AppendRequest(key=encode(key), value=encode(value))
        return (await self._within(timeout).write("Append", request, pb.WriteResponse)).length

    async def incr(self, key: Data, by: int = 1, *, timeout: Seconds | None = None) -> int:
        """Adds to a decimal 64-bit number, and returns the sum. An absent key counts as 0."""
        return (
            await self._within(timeout).write("Incr", pb.IncrRequest(key=encode(key), by=by), pb.IncrResponse)
        ).value

    async def delete(self, key: Data, *, timeout: Seconds | None = None) -> bool:
        """Removes a key, and returns whether it existed."""
        return (
            await self._within(timeout).write("Delete", pb.DeleteRequest(key=encode(key)), pb.DeleteResponse)
        ).existed

    async def cas(
        self,
        key: Data,
        expected: Data | None,
        value: Data,
        *,
        ttl: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> bool:
        """Sets a key if it has the value `expected`, where `None` means absent. Returns whether it did."""
        if expected is not None and ttl is not None:
            txn = Txn().when_value(key, "==", expected).put(key, value).expire(key, ttl)
            return (await self.txn(txn, timeout=timeout)).held
        old = None if expected is None else encode(expected)
        request = pb.CasRequest(key=encode(key), expected=old, value=encode(value), ttl_ms=to_ms(ttl))
        try:
            await self._within(timeout).write("Cas", request, pb.WriteResponse)
        except PreconditionError as error:
            if error.code != "MISMATCH":
                raise
            return False
        return True

    async def expire(self, key: Data, ttl: Seconds | None, *, timeout: Seconds | None = None) -> bool:
        """Lets a key expire after `ttl`, or never if that is `None`. Returns whether the key exists."""
        request = pb.ExpireRequest(key=encode(key), ttl_ms=to_ms(ttl))
        return (await self._within(timeout).write("Expire", request, pb.ExpireResponse)).exists

    async def ttl(
        self, key: Data, *, timeout: Seconds | None = None, consistency: Consistency | None = None
    ) -> float | None:
        """Returns the time until a key expires: `math.inf` if it is permanent, and `None` if it is absent."""
        request = pb.TtlRequest(key=encode(key), consistency=self._choose(consistency))
        response = await self._within(timeout).read("Ttl", request, pb.TtlResponse)
        if not response.exists:
            return None
        return response.ttl_ms / 1000 if response.HasField("ttl_ms") else math.inf

    async def txn(self, txn: Txn, *, timeout: Seconds | None = None) -> TxnResult:
        """Executes a transaction atomically."""
        run = _guard.execute if txn._is_guarded else execute
        return await run(self._within(timeout), txn)

    async def batch(
        self, batch: Batch, *, timeout: Seconds | None = None, consistency: Consistency | None = None
    ) -> list[Any]:
        """Executes independent operations concurrently and in any order. Returns their results in the batch's order.

        If some fail, the others still run, and `BatchError` has the result or the error of each.
        """
        return await _batch.execute(self._within(timeout), batch, self._choose(consistency))

    async def count(
        self,
        prefix: Data = "",
        *,
        start: Data = "",
        end: Data | None = None,
        paged: bool = False,
        timeout: Seconds | None = None,
        consistency: Consistency | None = None,
    ) -> int:
        """Counts the keys that `scan` would yield, without reading them."""
        options = ScanOptions(paged=paged, consistency=self._choose(consistency))
        return await _scan.count(self._within(timeout), encode_range(prefix, start, end), options)

    async def delete_prefix(self, prefix: Data, *, timeout: Seconds | None = None) -> int:
        """Removes the keys with a prefix, which must not be empty, and returns their number. It isn't atomic."""
        return await _prefix.delete_prefix(self._within(timeout), encode(prefix))

    async def leader(self, name: Data, *, timeout: Seconds | None = None) -> bytes | None:
        """Returns the value of the holder of a lock, or `None` if it is free. The read is always linearizable."""
        return await self.get(name, timeout=timeout, consistency="linearizable")

    def _within(self, timeout: Seconds | None) -> Caller:
        return self._caller if timeout is None else replace(self._caller, timeout=to_seconds(timeout, "timeout"))

    def _choose(self, consistency: Consistency | None) -> pb.Consistency:
        return self._consistency if consistency is None else _parse(consistency)


def _parse(consistency: Consistency) -> pb.Consistency:
    if consistency not in _CONSISTENCIES:
        raise ValueError(f"consistency is one of {', '.join(_CONSISTENCIES)}, not {consistency!r}")
    return _CONSISTENCIES[consistency]
