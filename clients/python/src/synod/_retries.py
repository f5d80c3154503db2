"""Decides whether a failed attempt is retried, after which pause, and which error ends the call."""

from collections import deque

from ._clock import backoff
from ._errors import AccessError, Error, Outcome
from ._routes import may_pass_elsewhere


class Retries:
    """The failed attempts of one call, or of one outage of a watch."""

    def __init__(self, endpoint_count: int) -> None:
        self._endpoint_count = endpoint_count
        self._pauses = backoff()
        # One error for each endpoint, and one more for a last attempt that had too little time.
        self._errors: deque[Error] = deque(maxlen=endpoint_count + 1)

    def choose_pause(self, error: Error) -> float | None:
        """Records a failure. Returns the pause before the next attempt, or `None` if a retry is useless."""
        if not (may_pass_elsewhere(error) or error.code in ("DISK_FULL", "THROTTLED")):
            self._errors = deque([error])
            return None
        self._errors.append(error)
        if rejection := self._find_lockout():
            self._errors = deque([rejection])
            return None
        if error.retry_after:
            return error.retry_after
        # In the search for a node that serves this client, all endpoints share one pause.
        if _is_rejection(error) or error.code == "NOT_PRIMARY":
            return next(self._pauses) / self._endpoint_count
        return next(self._pauses)

    @property
    def reason(self) -> Error:
        """The recent error that says most. A node's answer says more than that another one is down or slow."""
        return max(reversed(self._errors), key=lambda error: (error.code not in _SILENT, not _is_barrier(error)))

    def _find_lockout(self) -> Error | None:
        """Returns a rejection if all endpoints have failed in turn, and none of them would serve this client."""
        last_round = list(self._errors)[-self._endpoint_count :]
        if len(last_round) < self._endpoint_count or not all(map(_is_barrier, last_round)):
            return None
        return next((error for error in reversed(last_round) if _is_rejection(error)), None)


# The codes of attempts that got no reason from a node.
_SILENT = ("UNAVAILABLE", "TIMEOUT")


def _is_rejection(error: Error) -> bool:
    """Whether a node doesn't allow or doesn't know the call, or belongs to another cluster."""
    return isinstance(error, AccessError) or error.code == "UNIMPLEMENTED" or error._is_foreign


def _is_barrier(error: Error) -> bool:
    """Whether a node rejects this client, is a secondary, or can't be reached."""
    if error.code == "TIMEOUT":
        return error.outcome is Outcome.NOT_EXECUTED
    return _is_rejection(error) or error.code in ("NOT_PRIMARY", "UNAVAILABLE")
