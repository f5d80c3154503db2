"""Limits the retries that a client sends to a busy cluster, however many threads use it."""

from ._clock import now

# Maximum number of retries in a burst.
TOKENS_MAX = 200
# Number of retries per second that are allowed although nothing succeeds.
TOKENS_PER_S = 20
# Number of retries that a successful call earns.
TOKENS_PER_SUCCESS = 0.2


class RetryBudget:
    """A token bucket for the retries after `BUSY`. It has no lock, since a lost update miscounts by only one retry."""

    def __init__(self) -> None:
        self._tokens: float = TOKENS_MAX
        self._refilled_at = now()

    def take(self) -> bool:
        """Takes the token for a retry. Returns `False` if there is none."""
        time = now()
        last, self._refilled_at = self._refilled_at, time
        self._tokens = min(self._tokens + (time - last) * TOKENS_PER_S, TOKENS_MAX)
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True

    def record_success(self, *, took_token: bool, count: int = 1) -> None:
        """A successful retry gets its token back, so that a backlog drains quickly after a stall."""
        self._tokens += count * TOKENS_PER_SUCCESS + took_token
