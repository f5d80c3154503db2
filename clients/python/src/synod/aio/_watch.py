"""Watches for asyncio."""

from __future__ import annotations

import asyncio
import math

from .._calls import Caller
from .._clock import now
from .._errors import ClosedError
from .._threads import start
from .._values import Seconds, to_seconds
from .._watch import BaseWatch, Event
from ..generated import synod_pb2 as pb
from ._threads import call_in, in_thread

# Pause between two checks for a silent node. It is small beside the 15 seconds for which a node may be silent.
_TICK_S = 1.0
# Number of events after which other tasks get a turn, even if more are ready. They take less than a millisecond.
_EVENTS_PER_TURN = 128


class Watch(BaseWatch):
    """Like `synod.Watch`, for `async for` in one task. A cancelled wait loses no event."""

    def __init__(self, caller: Caller, request: pb.WatchRequest) -> None:
        loop = asyncio.get_running_loop()
        news = self._news = asyncio.Event()
        self._polls = 0
        super().__init__(caller.transport, request, lambda: call_in(loop, news.set))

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
        self._news.set()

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

    async def _await_news(self, deadline: float) -> None:
        self._news.clear()
        timer = asyncio.get_running_loop().call_later(min(_TICK_S, deadline - now()), self._news.set)
        try:
            await self._news.wait()
        finally:
            timer.cancel()


async def begin(caller: Caller, request: pb.WatchRequest) -> Watch:
    deadline = now() + caller.timeout
    watch = Watch(caller, request)
    start("synod-watch", watch._reader.run)
    try:
        while not watch._reader.peek(now()) and now() < deadline:
            await watch._await_news(deadline)
        watch._confirm_start(now())
    except (Exception, asyncio.CancelledError):
        await watch.close()
        raise
    return watch
