"""Limits the calls in flight. Tasks are so cheap that one `gather` could otherwise overload a cluster."""

import asyncio
from collections import OrderedDict, deque

from .._clock import now
from .._errors import UnavailableError
from ._threads import settle

# Maximum number of calls in flight. They fill a batch, and a node accepts four times as many from a connection.
CALLS_MAX = 1024
# Age at which a call gives its place up, so that a stuck group doesn't stop the calls to others.
STUCK_S = 1.0

Place = asyncio.Future[None]


class Admission:
    """The places of one client on one event loop. Calls get them in the order of their arrival."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._taken_at: OrderedDict[Place, float] = OrderedDict()
        self._waiting: deque[tuple[Place, asyncio.TimerHandle]] = deque()
        self._check: asyncio.TimerHandle | None = None

    def enter(self, patience: float) -> Place:
        """Returns a future that is done when the call may begin. In any case, pass it to `leave`."""
        place: Place = self._loop.create_future()
        if len(self._taken_at) < CALLS_MAX and not self._waiting:
            self._grant(place)
        else:
            self._waiting.append((place, self._loop.call_later(patience, _refuse, place)))
            self._check = self._check or self._loop.call_later(0, self._free_stuck)
        return place

    def leave(self, place: Place) -> None:
        self._taken_at.pop(place, None)
        while self._waiting and len(self._taken_at) < CALLS_MAX and not self._loop.is_closed():
            following, timer = self._waiting.popleft()
            timer.cancel()
            if not following.done():
                self._grant(following)

    def _grant(self, place: Place) -> None:
        self._taken_at[place] = now()
        place.set_result(None)

    def _free_stuck(self) -> None:
        self._check = None
        while self._waiting:
            oldest, taken_at = next(iter(self._taken_at.items()))
            if (left := taken_at + STUCK_S - now()) > 0:
                self._check = self._loop.call_later(left, self._free_stuck)
                return
            self.leave(oldest)


def _refuse(place: Place) -> None:
    settle(place, UnavailableError("BUSY", "too many calls of this client came first: raise the timeout"))
