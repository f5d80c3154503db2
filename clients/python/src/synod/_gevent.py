"""Lets grpcio wait in real threads if gevent has replaced the program's threads by greenlets."""

import functools
import importlib
import sys
from collections.abc import Callable
from typing import Any

# Maximum number of calls and watches that wait at once. With gevent's default of 10, stuck ones would block all.
_THREADS_MAX = 10_000
# Pause in which other greenlets run while no thread can start.
_PAUSE_S = 0.01
# Pause between attempts to start a thread that no call waits for. Each leaves an empty task in gevent's queue.
_RETRY_S = 1


def find_gevent() -> Any:
    """Returns the module gevent if it has replaced the threads. A program may do that after it creates a client."""
    monkey = sys.modules.get("gevent.monkey")
    return _adapt_grpc() if monkey and monkey.is_module_patched("threading") else None


@functools.cache
def _adapt_grpc() -> Any:
    """grpcio keeps the pool that the hub has at this moment."""
    gevent = importlib.import_module("gevent")
    hub = gevent.get_hub()
    shared = hub.threadpool
    hub.threadpool = _Pool(gevent, type(shared)(_THREADS_MAX))
    try:
        importlib.import_module("grpc.experimental.gevent").init_gevent()
    finally:
        hub.threadpool = shared
    return gevent


class _Pool:
    """If gevent can't start a thread, it raises an error but runs the task later. That would use a freed call."""

    def __init__(self, gevent: Any, threads: Any) -> None:
        self._gevent = gevent
        self._threads = threads

    def apply(self, wait: Callable[..., object], arguments: tuple[object, ...]) -> object:
        while True:
            unclaimed = [wait]
            results: list[object] = []
            try:
                self._threads.apply(_run_once, (unclaimed, arguments, results))
            except RuntimeError:
                self._gevent.sleep(_PAUSE_S)
                # A wait for a call ends, so it may block the process. grpcio's own wait has no arguments and no end.
                if arguments:
                    _run_once(unclaimed, arguments, results)
                elif _claim(unclaimed):
                    self._gevent.sleep(_RETRY_S)
                    continue
            while not results:
                self._gevent.sleep(_PAUSE_S)
            return results[0]


def _run_once(unclaimed: list[Callable[..., object]], arguments: tuple[object, ...], results: list[object]) -> None:
    if wait := _claim(unclaimed):
        results.append(wait(*arguments))


def _claim(unclaimed: list[Callable[..., object]]) -> Callable[..., object] | None:
    try:
        return unclaimed.pop()
    except IndexError:
        return None
