"""Locks for asyncio."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable

from .._clock import now
from .._lock import TICK_S, BaseLock
from .._read_set import Guard
from .._threads import Result
from .._values import Seconds, to_seconds
from ._transaction import Transaction, run_function


class Lock(BaseLock):
    """Like `synod.Lock`, for `async with`."""

    async def run(
        self, function: Callable[[Transaction], Awaitable[Result]], *, timeout: Seconds | None = None
    ) -> Result:
        """Like `synod.Lock.run`, for a coroutine function."""
        self._check_held()
        return await run_function(self._make_plain_caller(timeout), Guard(self.name, self.token), function)

    async def wait_lost(self, timeout: Seconds = math.inf) -> bool:
        """Waits until the lock is lost or released. Returns false if it is still held after `timeout` seconds."""
        deadline = now() + to_seconds(timeout, "timeout")
        while self.is_held and now() < deadline:
            await asyncio.sleep(min(TICK_S, deadline - now()))
        return not self.is_held

    async def release(self) -> bool:
        """Releases the lock, even if the task is cancelled. Returns whether it was held until then."""
        return await self._caller.finish(self._release())

    async def _supervise(self, work: asyncio.Future[Result]) -> Result:
        async def cancel_when_lost() -> None:
            await self.wait_lost()
            work.cancel()

        supervisor = asyncio.create_task(cancel_when_lost())
        try:
            # This passes each cancellation of the caller on, and raises it only when the work has ended.
            await asyncio.gather(work, return_exceptions=True)
        finally:
            supervisor.cancel()
        if work.cancelled() and not self.is_held:
            raise self._lost_error()
        return work.result()

    async def __aenter__(self) -> Lock:
        self._enter()
        return self

    async def __aexit__(self, exception: type[BaseException] | None, *_: object) -> None:
        if not await self.release() and exception is None:
            raise self._lost_error()
