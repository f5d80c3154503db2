"""Lets a thread wake tasks, on whichever event loop they wait."""

import asyncio

from .._threads import Signal
from ._threads import call_in, settle


class News(Signal):
    """A signal that stays until a wait has ended. So a task that checks its state after each wait misses no change."""

    def __init__(self) -> None:
        self._is_pending = False
        self._waiters: list[asyncio.Future[None]] = []

    def announce(self) -> None:
        """Any thread may call it."""
        self._is_pending = True
        for waiter in self._waiters.copy():
            _wake(waiter)

    async def wait(self, timeout: float) -> None:
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[None] = loop.create_future()
        self._waiters.append(waiter)
        timer = loop.call_later(0 if self._is_pending else timeout, settle, waiter, None)
        try:
            await waiter
        finally:
            timer.cancel()
            self._waiters.remove(waiter)
        self._is_pending = False


def _wake(waiter: asyncio.Future[None]) -> None:
    call_in(waiter.get_loop(), lambda: settle(waiter, None))
