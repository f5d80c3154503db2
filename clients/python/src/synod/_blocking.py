"""Runs the shared coroutines for the blocking client.

Operations, retries and locks are written once, as coroutines that wait only through their `Caller`. A blocking caller
blocks instead of suspending them, so they need no event loop.
"""

from collections.abc import Coroutine
from typing import Any

from ._threads import Result


def run(coroutine: Coroutine[Any, Any, Result]) -> Result:
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: Result = end.value
        return result
    raise AssertionError("a blocking caller never suspends")
