"""Caches: copies of the keys with a prefix. A thread applies the events of a watch, and begins anew after an outage.

Reads see only a map whose resync has ended, so an absent key is never one that is still to come.
"""

from __future__ import annotations

import copy
import math
import threading
import weakref
from typing import Any, TypeVar

from ._blocking import run
from ._calls import Caller
from ._clock import backoff, now
from ._errors import ClosedError, Error, UnavailableError
from ._threads import start
from ._values import Data, Entry, Seconds, decode_json, encode, to_seconds
from ._watch import SILENCE_S, Reader, build_request, refuse_eventlet
from .generated import synod_pb2 as pb

# Maximum time until a waiting thread or task notices that the cache or its client is closed.
_TICK_S = 0.1
# The first and the longest pause before a new watch.
_PAUSES_S = (0.1, 2.0)


class BaseCache:
    """The reads of a cache. They make no call, so asyncio doesn't await them."""

    def __init__(self, caller: Caller, prefix: bytes) -> None:
        self._prefix = prefix
        self._follower = _Follower(caller, prefix)
        # The number of changes that `changed` has reported. The first load counts as reported.
        self._reported = 1
        # The same for each thread or task that has waited, so that no waiter takes a change away from another.
        self._reported_to: weakref.WeakKeyDictionary[object, int] = weakref.WeakKeyDictionary()
        weakref.finalize(self, self._follower.stop)

    def get(self, key: Data) -> bytes | None:
        """Returns the value of a whole key, or `None` if it is absent. Raises `ValueError` if it lacks the prefix."""
        name = encode(key)
        if not name.startswith(self._prefix):
            raise ValueError(f"the key {name!r} is outside the cache of {self._prefix!r}: pass the whole key")
        entry = self._follower.read().get(name)
        return entry.value if entry else None

    def get_json(self, key: Data) -> Any:
        """Like `Client.get_json`."""
        return decode_json(key, self.get(key))

    def entries(self) -> list[Entry]:
        """Returns all entries in key order."""
        return sorted(self._follower.read().copy().values())

    async def _changed(self, waiter: object, timeout: Seconds | None) -> bool:
        seconds = math.inf if timeout is None else to_seconds(timeout, "timeout")
        reported = self._reported_to.setdefault(waiter, self._reported)
        if not await self._follower.await_change(reported, now() + seconds):
            return False
        self._reported = self._reported_to[waiter] = self._follower.changes
        return True


class Cache(BaseCache):
    """A copy of the keys with a prefix, which threads can share. It lags a little, and may show half of a transaction.

    During an outage, reads raise its error instead of returning old values. The cache then recovers by itself.
    """

    def changed(self, timeout: Seconds | None = None) -> bool:
        """Waits until the content has changed since this thread's last call. Returns false after `timeout`.

        The beginning and the end of an outage count as changes.
        """
        return run(self._changed(threading.current_thread(), timeout))

    def close(self) -> None:
        """Ends the watch. Reads then raise `ClosedError`."""
        self._follower.stop()

    def __enter__(self) -> Cache:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


AnyCache = TypeVar("AnyCache", bound=BaseCache)


async def load(kind: type[AnyCache], caller: Caller, prefix: bytes) -> AnyCache:
    refuse_eventlet()
    cache = kind(caller, prefix)
    follower = cache._follower
    try:
        start("synod-cache", follower.run)
        await follower.await_change(0, math.inf)
        follower.read()
    except BaseException:
        follower.stop()
        raise
    return cache


class _Follower:
    """It has no reference to its cache, so that a forgotten cache is collected and closed."""

    def __init__(self, caller: Caller, prefix: bytes) -> None:
        self.changes = 0
        self._caller = caller
        self._prefix = prefix
        self._news = caller.make_signal()
        self._content: dict[bytes, Entry] | Error = UnavailableError("UNAVAILABLE", "the cache isn't loaded yet")
        self._is_closed = False

    def read(self) -> dict[bytes, Entry]:
        self._check_open()
        content = self._content
        if isinstance(content, Error):
            # The traceback of a shared error would grow with each read.
            raise copy.copy(content)
        return content

    async def await_change(self, known: int, deadline: float) -> bool:
        while True:
            self._check_open()
            if self.changes > known or now() >= deadline:
                return self.changes > known
            await self._news.wait(min(_TICK_S, deadline - now()))

    def stop(self) -> None:
        self._is_closed = True

    def run(self) -> None:
        pauses = backoff(*_PAUSES_S)
        try:
            while True:
                try:
                    self._follow()
                except ClosedError:
                    return
                except Error as error:
                    self._replace(copy.copy(error))
                self._caller.transport.closed.wait(next(pauses))
        finally:
            self.stop()

    def _check_open(self) -> None:
        self._caller.transport.check_open()
        if self._is_closed:
            raise ClosedError("CANCELLED", "the cache is closed")

    def _follow(self) -> None:
        """Applies the events of one watch, until that fails."""
        self._check_open()
        reader = _ImpatientReader(self._caller, self._prefix)
        entries: dict[bytes, Entry] = {}
        heard_at = now()
        try:
            start("synod-watch", reader.run)
            while True:
                self._check_open()
                if page := reader.peek(now() + _TICK_S):
                    for event in page.events:
                        entries = self._apply(event, entries)
                    reader.drop_page()
                    # A progress message doesn't advance a resync.
                    if page.events:
                        heard_at = now()
                        continue
                if entries is not self._content and now() - heard_at >= self._caller.timeout:
                    raise reader.error or UnavailableError("TIMEOUT", "no node has sent the keys of the cache in time")
        finally:
            reader.stop()

    def _apply(self, event: pb.WatchEvent, entries: dict[bytes, Entry]) -> dict[bytes, Entry]:
        """Returns the map for the next event. During a resync, that isn't the one that reads see."""
        if event.kind == pb.RESYNC:
            return {}
        if event.kind == pb.SYNCED:
            self._replace(entries)
            return entries
        if event.kind in (pb.PUT, pb.EXISTS):
            entries[event.key] = Entry(event.key, event.value, event.version)
        else:
            entries.pop(event.key, None)
        if entries is self._content:
            self._announce()
        return entries

    def _replace(self, content: dict[bytes, Entry] | Error) -> None:
        old, self._content = self._content, content
        is_same = isinstance(old, Error) if isinstance(content, Error) else old == content
        if not (is_same and self.changes):
            self._announce()

    def _announce(self) -> None:
        self.changes += 1
        self._news.announce()


class _ImpatientReader(Reader):
    """It ends once it has been interrupted for the client's timeout. A shorter interruption costs no reload."""

    def __init__(self, caller: Caller, prefix: bytes) -> None:
        request = build_request(prefix, exact=False, with_state=True, previous=False, cursor=b"")
        super().__init__(caller.transport, request, lambda: None)
        self._caller = caller
        self._interrupted_at = now()
        self._leaderless_at = -math.inf

    def _choose_pause(self, error: Error) -> float | None:
        pause = super()._choose_pause(error)
        # While a group has no leader, each node serves the watch for a few seconds, with the changes of other groups.
        is_leaderless = error.code == "NO_LEADER"
        if self.error is None and not (is_leaderless and now() - self._leaderless_at < SILENCE_S):
            self._interrupted_at = now()
        if is_leaderless:
            self._leaderless_at = now()
        is_outage = error.code == "TOO_SLOW" or now() - self._interrupted_at >= self._caller.timeout
        return None if is_outage else pause
