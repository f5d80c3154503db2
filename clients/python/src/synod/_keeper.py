"""Checks and renews the locks of a client. A busy event loop can't delay that.

One thread collects the requests that are due, and those share batches. Each batch has a thread of its own, and a lock
is free for the next batch as soon as it has its result. So a stuck group delays only its own locks.

Only renewals keep a lock. So they never wait for a check, and the rate of checks has a limit.
"""

import heapq
import logging
import math
import threading
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from ._batch import Unsent, run_operations
from ._blocking import run
from ._calls import Caller
from ._errors import Error, Outcome
from ._lock import BaseLock, Request
from ._sessions import Ticket
from ._threads import Flag, start, try_start
from ._txn import execute
from .generated import synod_pb2 as pb

# Pause between two batches of checks whether another client has removed a key.
_CHECK_S = 0.25
# Maximum number of locks in a batch. Their requests fit into a message even with the longest names.
_BATCH_LOCKS_MAX = 256

_log = logging.getLogger("synod")


class Keeper:
    """The held locks of a client. Its thread runs only while there are some."""

    def __init__(self) -> None:
        self._entries: set[_Entry] = set()
        # The thread holds it while it runs. Nobody waits for it, so an interruption can't leave it held.
        self._running = threading.Lock()

    def add(self, lock: BaseLock) -> None:
        """Keeps the lock until it ends, or nothing references it."""
        entry = _Entry(lock)
        try:
            self._entries.add(entry)
            if not self._running.locked():
                start("synod-lock", self._run)
        except BaseException:
            self._entries.discard(entry)
            raise

    def _run(self) -> None:
        # A lock that is added just before the release starts no thread, so this one looks again.
        while self._entries and self._running.acquire(blocking=False):
            try:
                while self._entries:
                    Flag().wait(_CHECK_S)
                    self._begin_requests()
            finally:
                self._running.release()

    def _begin_requests(self) -> None:
        renewals = []
        checks = []
        for entry in self._entries.copy():
            lock = entry.lock()
            if lock is None or not lock.is_held:
                self._entries.discard(entry)
                entry.warn_if_forgotten()
            elif (request := lock._begin_request()).is_renewal:
                if not entry.is_renewing:
                    renewals.append(_Job(entry, lock, request))
            elif not entry.is_checking:
                checks.append(_Job(entry, lock, request))
        for first in range(0, len(renewals), _BATCH_LOCKS_MAX):
            _begin(renewals[first : first + _BATCH_LOCKS_MAX])
        if checks:
            _begin(heapq.nsmallest(_BATCH_LOCKS_MAX, checks, key=lambda job: job.entry.asked_at))


class _Entry:
    """It has no strong reference to its lock, so that a forgotten lock is collected."""

    def __init__(self, lock: BaseLock) -> None:
        self.lock = weakref.ref(lock)
        # The requests in flight, and the start of the last one.
        self.is_checking = False
        self.is_renewing = False
        self.asked_at = -math.inf
        self._name = lock.name
        self._ended = lock._ended
        self._closed = lock._caller.transport.closed

    def warn_if_forgotten(self) -> None:
        if self.lock() is None and not (self._ended.is_set() or self._closed.is_set()):
            _log.warning(
                "nothing references the lock %r, so it expires: keep the Lock until you release it", self._name
            )


@dataclass
class _Job:
    """A check or a renewal. Only a renewal in a batch has a `ticket`."""

    entry: _Entry
    lock: BaseLock
    request: Request
    ticket: Ticket | None = None

    def mark(self, *, is_in_flight: bool) -> None:
        self.entry.asked_at = self.request.sent
        if self.request.is_renewal:
            self.entry.is_renewing = is_in_flight
        else:
            self.entry.is_checking = is_in_flight

    def make_caller(self) -> Caller:
        # A renewal that times out leaves time for another one.
        lock = self.lock
        timeout = min(lock._ttl / 4, 10)
        return Caller(lock._caller.transport, timeout, lock._caller.pin, lock.token, retries_throttled=False)

    def send_alone(self) -> bool | Error:
        """Returns whether the key still has the lock's token."""
        lock = self.lock
        try:
            if self.request.is_renewal:
                return run(execute(self.make_caller(), lock._make_renewal())).held
            response = run(self.make_caller().read("Get", pb.GetRequest(key=lock.name), pb.GetResponse))
        except Error as error:
            return error
        return response.version == lock.token

    def add_to(self, batch: pb.BatchRequest) -> pb.BatchOperation:
        lock = self.lock
        if not self.request.is_renewal:
            return batch.operations.add(get={"key": lock.name}, lock_token=lock.token)
        operation = batch.operations.add(txn=lock._make_renewal()._request, lock_token=lock.token)
        assert lock._caller.pin, "a lock has a session"
        self.ticket = lock._caller.pin.open()
        self.ticket.stamp(operation.txn.session)
        return operation

    def finish(self, result: bool | Error) -> None:
        if isinstance(result, Error) and result.code == "THROTTLED":
            # A node throttles the check of a large value, and release 0.6.0 any batch. None throttles a single renewal.
            self.close_ticket()
            renewal = _Job(self.entry, self.lock, self.lock._begin_request()._replace(is_renewal=True))
            self.lock._end_request(renewal.request, renewal.send_alone())
        else:
            self.lock._end_request(self.request, result)

    def close_ticket(self) -> None:
        if self.ticket:
            self.ticket.close()


def _begin(jobs: list[_Job]) -> None:
    for job in jobs:
        job.mark(is_in_flight=True)
    work = partial(_run_jobs, dict(enumerate(jobs)))
    if not try_start("synod-renewal", work):
        work()


def _run_jobs(jobs: dict[int, _Job]) -> None:
    """Removes each job when it ends. The keys are the positions in the batch."""

    def end(index: int, result: bool | Error | None) -> None:
        job = jobs.pop(index)
        try:
            if result is not None:
                job.finish(result)
        finally:
            job.close_ticket()
            job.mark(is_in_flight=False)

    try:
        if len(jobs) == 1:
            end(0, jobs[0].send_alone())
        else:
            _send_together(jobs, end)
    finally:
        for index in list(jobs):
            end(index, None)


def _send_together(jobs: dict[int, _Job], end: Callable[[int, bool | Error], None]) -> None:
    def on_success(index: int, response: Any) -> None:
        job = jobs[index]
        end(index, response.held if job.request.is_renewal else response.version == job.lock.token)

    batch = pb.BatchRequest()
    operations = [job.add_to(batch) for job in jobs.values()]
    writes: Unsent = [(it.txn, it.txn.session) for it in operations if it.HasField("txn")]
    caller = min(jobs.values(), key=lambda job: job.lock._ttl).make_caller()
    for index, result in enumerate(run(run_operations(caller, batch, batch.ByteSize(), writes, on_success))):
        if isinstance(result, Error):
            if not jobs[index].request.is_renewal:
                result.outcome = Outcome.NOT_EXECUTED
            end(index, result)
