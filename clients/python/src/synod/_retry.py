"""Repeats a whole operation of the program, beyond the timeout of one call."""

import time
from collections.abc import Callable
from typing import TypeVar

from ._clock import backoff
from ._errors import Error, LockLostError, Outcome, UnavailableError
from ._threads import is_exiting
from ._transaction import refuse_coroutine

Result = TypeVar("Result")


def retry(function: Callable[[], Result]) -> Result:
    """Calls `function` until it raises no `UnavailableError`. With `lead`, it also stands again after each loss.

    The function must be safe to repeat, because a call whose outcome is unknown may have written.
    """
    pauses = backoff()
    while True:
        try:
            result = function()
            refuse_coroutine(result)
            return result
        except Error as error:
            if not is_temporary(error):
                raise
        time.sleep(next(pauses))


def is_temporary(error: Error) -> bool:
    """`lead` can win again, but the lock of a guard stays lost."""
    if error.code == "NO_THREAD":
        return not is_exiting()
    is_deposed = isinstance(error, LockLostError) and error.outcome is Outcome.UNKNOWN
    return isinstance(error, UnavailableError) or is_deposed
