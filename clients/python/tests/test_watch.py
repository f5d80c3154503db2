"""Watches on a healthy cluster."""

import gc
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import TIMEOUT_S, next_event, until

import synod
from synod import Client, EventKind
from synod.testing import Cluster


def test_a_watch_reports_the_changes_of_its_key(client: Client, key: bytes) -> None:
    client.put(key, "old")
    with client.watch(key, exact=True, previous=True) as watch:
        assert watch.poll() is None
        client.put(key + b"other", "v")
        client.delete(key)
        client.put(key, "new", ttl=0.001)
        events = [(event.kind, event.value, event.previous) for event in itertools.islice(watch, 3)]
    assert events == [(EventKind.DELETED, b"", b"old"), (EventKind.PUT, b"new", None), (EventKind.EXPIRED, b"", b"new")]


def test_a_cursor_skips_no_event(client: Client, key: bytes) -> None:
    with client.watch(key) as watch:
        client.incr(key)
        assert next_event(watch).value == b"1"
    client.incr(key)
    client.incr(key)
    with client.watch(key, cursor=watch.cursor) as watch:
        assert next_event(watch).value == b"2"
    client.incr(key)
    with client.watch(key, cursor=watch.cursor) as watch:
        assert next_event(watch).value in (b"2", b"3")


def test_a_watch_that_cannot_begin_raises(client: Client, dead_address: str) -> None:
    with pytest.raises(synod.InvalidError):
        client.watch(cursor=b"damaged")
    with pytest.raises(synod.UnavailableError):
        Client(dead_address, timeout=0.1).watch()


@pytest.mark.parametrize("closes_client", [False, True])
def test_another_thread_can_end_the_iteration(client: Client, key: bytes, closes_client: bool) -> None:
    watch = client.watch(key, with_state=True)
    kinds: list[EventKind] = []
    with ThreadPoolExecutor() as pool:
        reading = pool.submit(kinds.extend, (event.kind for event in watch))
        until(lambda: EventKind.SYNCED in kinds)
        (client if closes_client else watch).close()
        reading.result(TIMEOUT_S)
    assert kinds == [EventKind.RESYNC, EventKind.SYNCED]
    with pytest.raises(synod.ClosedError):
        watch.poll()


def test_forgotten_clients_and_watches_leave_no_threads_or_sockets(client: Client, shared: Cluster, key: bytes) -> None:
    client.get(key)
    threads, files = set(threading.enumerate()), len(os.listdir("/dev/fd"))
    for _ in range(30):
        assert (
            next_event(Client(shared.endpoints, timeout=TIMEOUT_S).watch(key, with_state=True)).kind is EventKind.RESYNC
        )
    until(lambda: set(threading.enumerate()) <= threads)
    gc.collect()
    until(lambda: len(os.listdir("/dev/fd")) < files + 10)
