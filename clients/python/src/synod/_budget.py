"""Limits the retries that a client sends to a busy cluster, however many threads use it."""

import threading

from ._clock import now

# Maximum number of retries in a burst.
TOKENS_MAX = 200
# Number of retries per second that are allowed although nothing succeeds.
TOKENS_PER_S = 20
# Number of retries that a successful call earns.
TOKENS_PER_SUCCESS = 0.2


class RetryBudget:
    """A token bucket for the retries after `BUSY`."""

    def __init__(self) -> None:
        # Reentrant, because a signal handler may make a call.
        self._mutex = threading.RLock()
        self._tokens: float = TOKENS_MAX
        self._refilled_at = now()

    def take(self) -> bool:
        """Takes the token for a retry. Returns `False` if there is none."""
        with self._mutex:
            last, self._refilled_at = self._refilled_at, now()
            self._tokens = min(self._tokens + (self._refilled_at - last) * TOKENS_PER_S, TOKENS_MAX)
            if self._tokens < 1:
                return False
            self._tokens -= 1
            return True

    def record_success(self, *, took_token: bool, count: int = 1) -> None:
        """A successful retry gets its token back, so that a backlog drains quickly after a stall."""
        with self._mutex:
            self._tokens += count * TOKENS_PER_SUCCESS + took_token
