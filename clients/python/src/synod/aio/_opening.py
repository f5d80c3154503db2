"""Lets a method serve both `await` and `async with`."""

import inspect
from collections.abc import AsyncIterator, Coroutine, Generator
from typing import Any, TypeVar

from .._calls import Caller
from .._watch import Event
from ..generated import synod_pb2 as pb
from ._cache import Cache
from ._lock import Lock
from ._watch import Events, Watch, begin

Resource = TypeVar("Resource", bound=Cache | Lock | Watch)


class Opening(Coroutine[Any, Any, Resource]):
    """A coroutine that returns a cache, a lock or a watch. In `async with`, it also ends that after the block."""

    def __init__(self, coroutine: Coroutine[Any, Any, Resource]) -> None:
        self._coroutine = coroutine

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *exception: Any) -> Any:
        return self._coroutine.throw(*exception)

    def close(self) -> None:
        self._coroutine.close()

    def __await__(self) -> Generator[Any, None, Resource]:
        return self._coroutine.__await__()

    async def __aenter__(self) -> Resource:
        self._resource = await self._coroutine
        await self._resource.__aenter__()
        return self._resource

    async def __aexit__(self, *exception: Any) -> None:
        await self._resource.__aexit__(*exception)


class OpeningWatch(Opening[Watch]):
    """It also serves `async for`."""

    def __init__(self, caller: Caller, request: pb.WatchRequest) -> None:
        super().__init__(begin(caller, request))
        self._caller = caller
        self._request = request

    def __aiter__(self) -> AsyncIterator[Event]:
        if inspect.getcoroutinestate(self._coroutine) != inspect.CORO_CREATED:
            raise RuntimeError("this watch has begun already: iterate over its Watch, or call Client.watch again")
        self._coroutine.close()
        return Events(self._caller, self._request)
