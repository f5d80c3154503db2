"""Keeps an interruption of one caller from harming the others.

A signal handler can raise an exception between any two steps of the main thread. The locks of grpcio and of
`threading.Event` may then stay held. So the main thread lets a worker run grpcio, and waits only for plain locks.
Under gevent, every caller can be interrupted, and its worker is a greenlet.
"""

import contextvars
import os
import queue
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Generic, TypeVar

from ._errors import UnavailableError
from ._gevent import find_gevent

# Time after which an idle worker ends. Starting one costs less than a thousandth of that.
_IDLE_S = 0.5
# Maximum time until a caller notices that no worker has taken its job, or that another thread has received a signal.
_TICK_S = 0.1

Result = TypeVar("Result")


class Flag:
    """Like `threading.Event`, but its waiters share no lock."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: deque[threading.Lock] = deque()

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        with suppress(IndexError):
            while True:
                self._waiters.pop().release()

    def wait(self, timeout: float) -> None:
        waiter = threading.Lock()
        waiter.acquire()
        try:
            self._waiters.append(waiter)
            if not self._is_set:
                waiter.acquire(timeout=max(timeout, 0))
        finally:
            with suppress(ValueError):
                self._waiters.remove(waiter)


class Signal:
    """Lets a thread wake one waiter. A waiter that checks its state after each wait misses no change."""

    def __init__(self) -> None:
        self._flag = Flag()

    def announce(self) -> None:
        self._flag.set()

    async def wait(self, timeout: float) -> None:
        """It blocks, unlike its subclass for asyncio."""
        self._flag.wait(timeout)
        self._flag = Flag()


def try_start(name: str, work: Callable[[], object]) -> bool:
    """Starts a thread. Returns `False` if the process can't."""
    handled = sys.exc_info()[1]
    try:
        threading.Thread(target=work, name=name, daemon=True).start()
    except RuntimeError as error:
        # An interrupted `start` may fail to release a lock, and that error hides the interruption.
        if error.__context__ and error.__context__ is not handled:
            raise error.__context__ from None
        return False
    return True


def start(name: str, work: Callable[[], object]) -> None:
    if not try_start(name, work):
        reason = "the program is exiting" if is_exiting() else "raise the process's limit of threads"
        raise UnavailableError("NO_THREAD", f"can't start the thread {name}: {reason}")


def is_exiting() -> bool:
    """Whether the main thread has ended, as in `atexit`. From then on, Python 3.12.0 to 3.12.2 start no thread."""
    return not threading.main_thread().is_alive()


def shield(work: Callable[[], Result]) -> Result:
    """Runs `work` where nothing interrupts it, unless no thread can start. After an interruption, it runs on alone."""
    if not may_block():
        return work()
    if gevent := find_gevent():
        job = _Job(work)
        return job.wait(lambda: gevent.spawn(job.run))
    if threading.get_ident() != threading.main_thread().ident or sys.is_finalizing():
        return work()
    job = _Job(work)
    return job.wait(lambda: _workers.submit(job))


def may_block() -> bool:
    """Whether the caller may wait for a call. The hub of gevent, which runs signal handlers, may not."""
    gevent = find_gevent()
    return not gevent or gevent.getcurrent() is not gevent.get_hub()


def has_eventlet() -> bool:
    """Whether eventlet has replaced the threads. grpcio never yields to it."""
    patcher = sys.modules.get("eventlet.patcher")
    return bool(patcher and patcher.is_monkey_patched("thread"))


class _Job(Generic[Result]):
    """Work that runs at most once, however often it is submitted."""

    _result: Result

    def __init__(self, work: Callable[[], Result]) -> None:
        self._unclaimed = [work]
        # Tracing libraries keep the current span there.
        self._context = contextvars.copy_context()
        self._errors: list[BaseException] = []
        self._done = threading.Lock()
        self._done.acquire()

    def wait(self, submit: Callable[[], object]) -> Result:
        try:
            submit()
            while not self._done.acquire(timeout=_TICK_S):
                if self._unclaimed:
                    submit()
        finally:
            self._unclaimed.clear()
        if self._errors:
            raise self._errors.pop()
        return self._result

    def run(self) -> None:
        try:
            work = self._unclaimed.pop()
        except IndexError:
            return
        try:
            self._result = self._context.run(work)
        except BaseException as error:
            self._errors.append(error)
        self._done.release()


class _Workers:
    """The workers of the main thread. It needs several only if it is interrupted, or a signal handler makes a call."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[_Job[Any]] = queue.SimpleQueue()
        self.idle: set[int] = set()

    def submit(self, job: _Job[Any]) -> None:
        if self.idle or try_start("synod-call", self._serve):
            self._jobs.put(job)
        else:
            job.run()

    def _serve(self) -> None:
        with suppress(queue.Empty):
            while True:
                self._take().run()

    def _take(self) -> _Job[Any]:
        self.idle.add(threading.get_ident())
        try:
            return self._jobs.get(timeout=_IDLE_S)
        finally:
            self.idle.discard(threading.get_ident())


_workers = _Workers()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_workers.idle.clear)
