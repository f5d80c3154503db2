"""Lets tasks wait for the threads that run grpcio. Unlike an executor's, these never delay the end of the process."""

import asyncio
import contextvars
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .._threads import Result, is_exiting, start, try_start


def in_thread(work: Callable[[], Result]) -> asyncio.Future[Result]:
    """After a cancellation, the work runs on alone. It blocks the loop only if an exiting program gets no thread."""
    future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
    # Tracing libraries keep the current span there.
    context = contextvars.copy_context()

    def run() -> None:
        try:
            result: object = context.run(work)
        except Exception as error:
            result = error
        call_in(future.get_loop(), lambda: settle(future, result))

    if not is_exiting():
        start("synod-call", run)
    elif not try_start("synod-call", run):
        run()
    return future


def call_in(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Schedules a callback from another thread, unless the loop is closed."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback)


def settle(future: asyncio.Future[Any], result: object) -> None:
    """Gives a future its result or exception, unless it is done or cancelled."""
    if future.done():
        return
    if isinstance(result, Exception):
        future.set_exception(result)
    else:
        future.set_result(result)
