"""Watches for asyncio."""

from __future__ import annotations

import asyncio
import math

from .._calls import Caller
from .._clock import now
from .._errors import ClosedError, Error
from .._threads import start
from .._values import Seconds, to_seconds
from .._watch import BaseWatch, Event
from ..generated import synod_pb2 as pb
from ._news import News
from ._threads import in_thread

# Pause between two checks for a silent node. It is small beside the 15 seconds for which a node may be silent.
_TICK_S = 1.0
# Number of events after which other tasks get a turn, even if more are ready. They take less than a millisecond.
_EVENTS_PER_TURN = 128


class Watch(BaseWatch):
    """Like `synod.Watch`, for `async for` in one task. A cancelled wait loses no event."""

    def __init__(self, caller: Caller, request: pb.WatchRequest) -> None:
        self._news = News()
        self._polls = 0
        super().__init__(caller.transport, request, self._news.announce)

    async def poll(self, timeout: Seconds = 0) -> Event | None:
        """Returns the next event, or `None` after `timeout` seconds. Raises `ClosedError` if the watch is closed."""
        deadline = now() + to_seconds(timeout, "timeout")
        self._polls += 1
        if self._polls % _EVENTS_PER_TURN == 0:
            await asyncio.sleep(0)
        while not (event := self._poll(now())) and now() < deadline:
            await self._await_news(deadline)
        return event

    async def close(self) -> None:
        """Ends the watch."""
        await in_thread(self._reader.stop)
        self._news.announce()

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> Event:
        try:
            event = await self.poll(math.inf)
        except ClosedError as error:
            if error.code == "FORKED":
                raise
            raise StopAsyncIteration from None
        assert event is not None, "there is no timeout"
        return event

    async def __aenter__(self) -> Watch:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _await_start(self, deadline: float) -> None:
        """A failure closes the watch, but a cancellation doesn't."""
        try:
            while not self._reader.peek(now()) and now() < deadline:
                await self._await_news(deadline)
            self._confirm_start(now())
        except Exception:
            await self.close()
            raise

    async def _await_news(self, deadline: float) -> None:
        await self._news.wait(min(_TICK_S, deadline - now()))


class Events:
    """An iterator that begins its watch at the first wait. Unlike a generator, it survives a cancelled wait.

    The watch ends when nothing references the iterator.
    """

    def __init__(self, caller: Caller, request: pb.WatchRequest) -> None:
        self._watch = Watch(caller, request)
        self._timeout = caller.timeout
        self._has_thread = False
        self._is_starting = True

    def __aiter__(self) -> Events:
        return self

    async def __anext__(self) -> Event:
        if self._is_starting:
            await self._await_start()
        return await anext(self._watch)

    async def aclose(self) -> None:
        """Ends the watch, as `contextlib.aclosing` expects."""
        self._is_starting = False
        await self._watch.close()

    async def _await_start(self) -> None:
        if not self._has_thread:
            start("synod-watch", self._watch._reader.run)
            self._has_thread = True
        try:
            await self._watch._await_start(now() + self._timeout)
        except Error:
            self._is_starting = False
            raise
        self._is_starting = False


async def begin(caller: Caller, request: pb.WatchRequest) -> Watch:
    watch = Watch(caller, request)
    start("synod-watch", watch._reader.run)
    try:
        await watch._await_start(now() + caller.timeout)
    except asyncio.CancelledError:
        await watch.close()
        raise
    return watch
