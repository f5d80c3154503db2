"""Caches for asyncio."""

from __future__ import annotations

import asyncio

from .._cache import BaseCache
from .._values import Seconds


class Cache(BaseCache):
    """Like `synod.Cache`, for `async with`. Don't await its reads."""

    async def changed(self, timeout: Seconds | None = None) -> bool:
        """Like `synod.Cache.changed`. A cancelled wait loses no change."""
        return await self._changed(asyncio.current_task(), timeout)

    async def close(self) -> None:
        """Ends the watch. Reads then raise `ClosedError`."""
        self._follower.stop()

    async def __aenter__(self) -> Cache:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
