"""The client for asyncio."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import closing
from pathlib import Path

from .._cache import load
from .._keeper import Keeper
from .._lock import acquire
from .._operations import Operations
from .._range import encode_range
from .._scan import Scan, ScanOptions
from .._threads import Result
from .._tls import Tls
from .._transport import Transport
from .._values import Consistency, Data, Entry, Seconds, encode, to_seconds
from .._watch import build_request
from ._cache import Cache
from ._calls import AsyncCaller
from ._lock import Lock
from ._opening import Opening, OpeningWatch
from ._transaction import Transaction, run_function


class Client(Operations):
    """Like `synod.Client`, for any number of tasks. The write of a cancelled task takes effect at most once."""

    _caller: AsyncCaller

    def __init__(
        self,
        endpoints: str | Iterable[str],
        *,
        timeout: Seconds = 10,
        tls: Tls | str | Path | None = None,
        token: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> None:
        super().__init__(AsyncCaller(Transport(endpoints, tls, token), to_seconds(timeout, "timeout")), consistency)
        self._keeper = Keeper()

    async def run(
        self, function: Callable[[Transaction], Awaitable[Result]], *, timeout: Seconds | None = None
    ) -> Result:
        """Like `synod.Client.run`, for a coroutine function."""
        return await run_function(self._within(timeout), None, function)

    async def scan(
        self,
        prefix: Data = "",
        *,
        start: Data = "",
        end: Data | None = None,
        after: Data = "",
        reverse: bool = False,
        limit: int | None = None,
        keys_only: bool = False,
        paged: bool = False,
        timeout: Seconds | None = None,
        consistency: Consistency | None = None,
    ) -> AsyncGenerator[Entry, None]:
        """Like `synod.Client.scan`, for `async for`."""
        options = ScanOptions(
            after=encode(after),
            reverse=reverse,
            limit=limit,
            keys_only=keys_only,
            paged=paged,
            consistency=self._choose(consistency),
        )
        scan = Scan(self._within(timeout), encode_range(prefix, start, end), options)
        with closing(scan):
            while page := await scan.read_page():
                for entry in page:
                    if scan.needs_renewal():
                        await scan.renew()
                    yield entry

    def watch(
        self,
        prefix: Data = "",
        *,
        exact: bool = False,
        with_state: bool = False,
        previous: bool = False,
        cursor: bytes = b"",
    ) -> OpeningWatch:
        """Like `synod.Client.watch`, for `await`, `async with` or `async for`. The watch begins there."""
        request = build_request(encode(prefix), exact, with_state, previous, cursor)
        return OpeningWatch(self._caller, request)

    def cache(self, prefix: Data) -> Opening[Cache]:
        """Like `synod.Client.cache`, for `await` or `async with`."""
        return Opening(load(Cache, self._caller, encode(prefix)))

    def lock(
        self, name: Data, *, value: Data | None = None, ttl: Seconds = 12, wait: Seconds = math.inf
    ) -> Opening[Lock]:
        """Like `synod.Client.lock`, for `await` or `async with`."""
        times = to_seconds(ttl, "ttl"), to_seconds(wait, "wait")
        return Opening(acquire(Lock, self._caller, self._keeper.add, encode(name), value, *times))

    def campaign(self, name: Data, value: Data, *, ttl: Seconds = 12, wait: Seconds = math.inf) -> Opening[Lock]:
        """Like `synod.Client.campaign`, for `await` or `async with`."""
        return self.lock(name, value=encode(value), ttl=ttl, wait=wait)

    async def lead(
        self,
        name: Data,
        value: Data,
        function: Callable[[Lock], Awaitable[Result]],
        *,
        ttl: Seconds = 12,
        wait: Seconds = math.inf,
    ) -> Result:
        """Like `synod.Client.lead`, for a coroutine function. Its task is cancelled when the lock is lost.

        The lock is released only after that task has ended, even if the caller is cancelled.
        """
        async with self.campaign(name, value, ttl=ttl, wait=wait) as lock:
            with lock._leading():
                return await lock._supervise(asyncio.ensure_future(function(lock)))

    async def close(self) -> None:
        """Cancels all calls, and ends all watches. Its locks are lost, and expire unless they are released."""
        await self._caller.close()

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
