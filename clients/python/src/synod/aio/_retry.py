"""Repeats a whole operation, for asyncio."""

import asyncio
from collections.abc import Awaitable, Callable

from .._clock import backoff
from .._errors import Error
from .._retry import Result, is_temporary


async def retry(function: Callable[[], Awaitable[Result]]) -> Result:
    """Like `synod.retry`, for a function that returns an awaitable."""
    pauses = backoff()
    while True:
        try:
            return await function()
        except Error as error:
            if not is_temporary(error):
                raise
        await asyncio.sleep(next(pauses))
