"""Lets a method serve both `await` and `async with`."""

from collections.abc import AsyncIterator, Coroutine, Generator
from typing import Any, TypeVar

from .._watch import Event
from ._lock import Lock
from ._watch import Watch

Resource = TypeVar("Resource", bound=Lock | Watch)


class Opening(Coroutine[Any, Any, Resource]):
    """A coroutine that returns a lock or a watch. In `async with`, it also ends that after the block."""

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

    async def __aiter__(self) -> AsyncIterator[Event]:
        async with self as watch:
            async for event in watch:
                yield event
