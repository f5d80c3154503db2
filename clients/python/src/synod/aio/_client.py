"""The client for asyncio."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

from .._keeper import Keeper
from .._lock import acquire
from .._operations import Operations, Scan
from .._tls import Tls
from .._transport import Transport
from .._values import Consistency, Data, Entry, Seconds, encode, to_seconds
from .._watch import build_request
from ._calls import AsyncCaller
from ._lock import Lock
from ._opening import Opening, OpeningWatch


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

    async def scan(
        self,
        prefix: Data = "",
        *,
        after: Data = "",
        keys_only: bool = False,
        limit: int | None = None,
        timeout: Seconds | None = None,
        consistency: Consistency | None = None,
    ) -> AsyncIterator[Entry]:
        """Like `synod.Client.scan`, for `async for`."""
        scan = Scan(self._within(timeout), self._choose(consistency), prefix, after, keys_only, limit)
        while scan.left:
            for entry in await scan.read_page():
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

    def lock(self, name: Data, *, ttl: Seconds = 12, wait: Seconds = math.inf) -> Opening[Lock]:
        """Like `synod.Client.lock`, for `await` or `async with`."""
        times = to_seconds(ttl, "ttl"), to_seconds(wait, "wait")
        return Opening(acquire(Lock, self._caller, self._keeper.add, encode(name), *times))

    async def close(self) -> None:
        """Cancels all calls, and ends all watches. Its locks are lost, and expire unless they are released."""
        await self._caller.close()

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
