"""The transaction that the function of `Client.run` gets."""

import inspect
import threading
from collections.abc import Callable, Iterable
from typing import Any

from . import _blocking
from ._calls import Caller
from ._range import encode_range
from ._read_set import Guard
from ._run import Run, run_until_committed
from ._scan import ScanOptions
from ._threads import Result
from ._values import Data, Entry, Seconds, decode_json, encode, encode_json, encode_keys, to_ms
from .generated import synod_pb2 as pb


class BaseTransaction:
    """The writes of a transaction. They make no call, so asyncio doesn't await them."""

    def __init__(self, run: Run) -> None:
        self._run = run

    def put(self, key: Data, value: Data, *, ttl: Seconds | None = None) -> None:
        """Sets a key. It expires `ttl` after the commit, and is permanent without one."""
        name, ttl_ms = encode(key), to_ms(ttl)
        self._write(name, pb.TxnOp(put=pb.TxnPut(key=name, value=encode(value))))
        if ttl_ms is not None:
            self.expire(name, ttl)

    def put_json(self, key: Data, value: object, *, ttl: Seconds | None = None) -> None:
        """Like `put`, with the value as compact JSON. NaN and infinity raise `ValueError`."""
        self.put(key, encode_json(value), ttl=ttl)

    def delete(self, key: Data) -> None:
        """Removes a key."""
        name = encode(key)
        self._write(name, pb.TxnOp(delete=name))

    def incr(self, key: Data, by: int = 1) -> None:
        """Adds to a decimal 64-bit number. It reads nothing, so it never makes the function run again."""
        name = encode(key)
        self._write(name, pb.TxnOp(incr=pb.TxnIncr(key=name, by=by)))

    def append(self, key: Data, value: Data) -> None:
        """Appends to a value. It reads nothing, so it never makes the function run again."""
        name = encode(key)
        self._write(name, pb.TxnOp(append=pb.TxnPut(key=name, value=encode(value))))

    def expire(self, key: Data, ttl: Seconds | None) -> None:
        """Lets a key expire `ttl` after the commit, or never if that is `None`. A later put or delete undoes this."""
        self._run.check_running()
        name = encode(key)
        self._run.writes.expiries[name] = pb.TxnExpiry(key=name, ttl_ms=to_ms(ttl))

    def persist(self, key: Data) -> None:
        """Makes a key permanent."""
        self.expire(key, None)

    def keep_ttl(self, key: Data) -> None:
        """Gives a key the deadline that it had before the transaction. Call it after a put."""
        self._run.check_running()
        self._run.writes.expiries[encode(key)] = pb.KeepDeadline()

    def _write(self, key: bytes, operation: pb.TxnOp) -> None:
        self._run.check_running()
        self._run.writes.add(key, operation)

    async def _mget(self, keys: Data | Iterable[Data], more: Iterable[Data]) -> list[bytes | None]:
        return [entry.value if entry else None for entry in await self._run.get_many(encode_keys(keys, *more))]

    async def _scan(
        self, prefix: Data, start: Data, end: Data | None, after: Data, reverse: bool, limit: int | None
    ) -> list[Entry]:
        options = ScanOptions(after=encode(after), reverse=reverse, limit=limit)
        return await self._run.scan(encode_range(prefix, start, end), options)


class Transaction(BaseTransaction):
    """The transaction of one run of a function, see `Client.run`. Its reads see its own writes.

    A read raises `ConflictError` if an earlier one is outdated. The function then runs again, even if it catches that.
    Writes return nothing, because the cluster gets them only when the function has returned.
    """

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self._turn = threading.RLock()

    def get(self, key: Data) -> bytes | None:
        """Returns the value, or `None` if the key is absent."""
        return self.mget([key])[0]

    def get_json(self, key: Data) -> Any:
        """Like `Client.get_json`."""
        return decode_json(key, self.get(key))

    def mget(self, keys: Data | Iterable[Data], /, *more: Data) -> list[bytes | None]:
        """Reads several keys in one call, which is much faster than one after the other."""
        with self._turn:
            return _blocking.run(self._mget(keys, more))

    def scan(
        self,
        prefix: Data = "",
        *,
        start: Data = "",
        end: Data | None = None,
        after: Data = "",
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[Entry]:
        """Like `Client.scan`. An entry that this transaction has written has version 0.

        The function runs again if another client adds, changes or removes a key in the range before the commit. If the
        scan reaches its `limit`, the keys beyond its last entry don't count.
        """
        with self._turn:
            return _blocking.run(self._scan(prefix, start, end, after, reverse, limit))


class _Stopped(Exception):
    """Carries a function's `StopIteration` through coroutines, which would turn it into a `RuntimeError`."""

    def __init__(self, stop: StopIteration) -> None:
        self.stop = stop


def run_function(caller: Caller, guard: Guard | None, function: Callable[[Transaction], Result]) -> Result:
    async def call(run: Run) -> Result:
        try:
            result = function(Transaction(run))
        except StopIteration as stop:
            raise _Stopped(stop) from None
        refuse_coroutine(result)
        return result

    try:
        return _blocking.run(run_until_committed(caller, guard, call))
    except _Stopped as stopped:
        stop = stopped.stop
    raise stop


def refuse_coroutine(result: object) -> None:
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the blocking client runs a plain function: for `async def`, use synod.aio.Client")
