"""The cluster's log time, with which the client stamps its writes (P9).

A shard refuses a write from the moment at which it may forget the write's reply. Both follow from the stamp, so a write
runs at most once if all attempts that may run have the same stamp. A wrong time can only make a write fail.

Log time pauses and jumps, so the client never advances it by its own clock.
"""

import math

from ._clock import now
from ._errors import Error
from .generated import synod_pb2 as pb

# Maximum time for which the client relies on what a node has reported. A write may be retried for the rest of an hour.
_FRESH_S = 60
# Maximum difference between the log time and a stamp that is kept although it may change. The stamp is the age of a
# transaction in conflicts, so it must outlast short retries. Groups accept a lead of five minutes.
_DRIFT_MS_MAX = 120_000
# Nodes of release 0.6.0 take the multiples of this for stamps of their own, and change them. They include 0.
_RESERVED_STEP_MS = 600_000


class LogTime:
    """The highest time that a client has heard. It has no lock, since a lost update leaves a slightly older time."""

    def __init__(self) -> None:
        self._ms = 0
        self._is_too_high = False
        # By address. A node that is cut off reports an old time, so its report doesn't replace that of another.
        self._heard_at: dict[str, float] = {}

    def is_fresh(self, address: str) -> bool:
        return now() - self._heard_at.get(address, -math.inf) < _FRESH_S

    def hear(self, address: str, ms: int, *, is_current: bool = True) -> None:
        self._ms = ms if self._is_too_high else max(self._ms, ms)
        self._is_too_high = False
        if is_current:
            self._heard_at[address] = now()

    def hear_response(self, address: str, response: object) -> None:
        """Only the responses to writes have a time."""
        if ms := getattr(response, "log_time", 0):
            self.hear(address, ms)

    def hear_error(self, address: str, error: Error) -> None:
        """After the refusal of a stamp, the client takes the time of the refusal, or else asks again."""
        if error.code in ("SESSION_EXPIRED", "FROM_THE_FUTURE"):
            self._heard_at.clear()
            self._is_too_high = error.code == "FROM_THE_FUTURE"
            if error._log_time is not None:
                self.hear(address, error._log_time)

    def stamp(self, session: pb.Session) -> None:
        """The caller knows that no attempt with an earlier stamp has written, or ever will."""
        ms = self._ms
        if not session.sent_at or abs(ms - session.sent_at) > _DRIFT_MS_MAX:
            stamp_exactly(session, ms)


def stamp_exactly(session: pb.Session, ms: int) -> None:
    """Like `LogTime.stamp`, with a given time."""
    session.sent_at = ms if ms % _RESERVED_STEP_MS else ms + 1


def find_correction(result: object) -> int | None:
    """Returns the time of a group that has refused a stamp as too high. Other nodes may keep reporting a higher one."""
    return result._log_time if isinstance(result, Error) and result.code == "FROM_THE_FUTURE" else None
