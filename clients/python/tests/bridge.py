"""Gives the asyncio client the interface of the blocking one, so that both run the same tests."""

import asyncio
import functools
import inspect
import threading
from collections.abc import AsyncGenerator, Callable, Iterator
from typing import Any

import synod.aio


@functools.cache
def start_loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop


class Bridge:
    """Runs the methods of a client, cache, lock, watch or transaction on an event loop in another thread."""

    def __init__(self, inner: Any) -> None:
        self.inner = inner
        self.loop = start_loop()

    def __getattr__(self, name: str) -> Any:
        found = getattr(self.inner, name)
        if not inspect.ismethod(found):
            return found

        async def call(*args: Any, **kwargs: Any) -> Any:
            result = found(*args, **kwargs)
            if inspect.isawaitable(result):
                result = await result
            if inspect.isasyncgen(result):
                return self._iterate(result)
            return Bridge(result) if isinstance(result, synod.aio.Cache | synod.aio.Lock | synod.aio.Watch) else result

        return lambda *args, **kwargs: asyncio.run_coroutine_threadsafe(call(*args, **kwargs), self.loop).result()

    def run(self, function: Callable[[Any], object], **kwargs: Any) -> Any:
        """The plain function runs on a thread of its own."""
        return self.__getattr__("run")(lambda tx: asyncio.to_thread(function, Bridge(tx)), **kwargs)

    def lead(self, name: bytes, value: str, function: Callable[[Any], object], **kwargs: Any) -> Any:
        return self.__getattr__("lead")(name, value, lambda lock: asyncio.to_thread(function, Bridge(lock)), **kwargs)

    def _iterate(self, items: AsyncGenerator[Any, None]) -> Iterator[Any]:
        async def take() -> Any:
            return await anext(items, None)

        try:
            while item := asyncio.run_coroutine_threadsafe(take(), self.loop).result():
                yield item
        finally:
            asyncio.run_coroutine_threadsafe(items.aclose(), self.loop)

    def __enter__(self) -> "Bridge":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def connect(*args: Any, **kwargs: Any) -> Any:
    return Bridge(synod.aio.Client(*args, **kwargs))
