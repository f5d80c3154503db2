"""The transaction that the coroutine function of `Client.run` gets."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from .._calls import Caller
from .._read_set import Guard
from .._run import Run, run_until_committed
from .._threads import Result
from .._transaction import BaseTransaction
from .._values import Data, Entry, decode_json

_NO_COROUTINE = "the client for asyncio runs a coroutine function: define it with `async def`, and await its reads"


class Transaction(BaseTransaction):
    """Like `synod.Transaction`. Await its reads, but not its writes. Concurrent reads take turns."""

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self._turn = asyncio.Lock()

    async def get(self, key: Data) -> bytes | None:
        """Returns the value, or `None` if the key is absent."""
        return (await self.mget([key]))[0]

    async def get_json(self, key: Data) -> Any:
        """Like `synod.Client.get_json`."""
        return decode_json(key, await self.get(key))

    async def mget(self, keys: Data | Iterable[Data], /, *more: Data) -> list[bytes | None]:
        """Reads several keys in one call, which is much faster than `asyncio.gather`."""
        async with self._turn:
            return await self._mget(keys, more)

    async def scan(
        self,
        prefix: Data = "",
        *,
        start: Data = "",
        end: Data | None = None,
        after: Data = "",
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[Entry]:
        """Like `synod.Transaction.scan`."""
        async with self._turn:
            return await self._scan(prefix, start, end, after, reverse, limit)


async def run_function(
    caller: Caller, guard: Guard | None, function: Callable[[Transaction], Awaitable[Result]]
) -> Result:
    async def call(run: Run) -> Result:
        # Only a call shows whether a plain function, such as a lambda, returns a coroutine.
        try:
            awaitable = function(Transaction(run))
        except (TypeError, AttributeError) as error:
            if inspect.iscoroutinefunction(function):
                raise
            # A plain function fails like this when it takes the coroutine of a read for a value.
            raise TypeError(f"{_NO_COROUTINE} ({error})") from error
        if not inspect.isawaitable(awaitable):
            raise TypeError(_NO_COROUTINE)
        return await awaitable

    return await run_until_committed(caller, guard, call)
