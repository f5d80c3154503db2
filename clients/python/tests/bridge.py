"""Gives the asyncio client the interface of the blocking one, so that both run the same tests."""

import asyncio
import functools
import inspect
import threading
from typing import Any

import synod.aio


@functools.cache
def start_loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop


class Bridge:
    """Runs the methods of a client, lock or watch on an event loop in another thread."""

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
            return Bridge(result) if isinstance(result, synod.aio.Lock | synod.aio.Watch) else result

        return lambda *args, **kwargs: asyncio.run_coroutine_threadsafe(call(*args, **kwargs), self.loop).result()

    def __enter__(self) -> "Bridge":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def connect(*args: Any, **kwargs: Any) -> Any:
    return Bridge(synod.aio.Client(*args, **kwargs))
