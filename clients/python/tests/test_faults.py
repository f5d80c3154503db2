"""Clients under load while nodes are killed or paused."""

import itertools
import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import TIMEOUT_S, next_event, until

import synod
from synod import Client, EventKind
from synod._silence import QUIET_S
from synod.testing import Cluster

pytestmark = pytest.mark.slow


@pytest.fixture
def client(synod_cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setattr("synod._silence.QUIET_S", QUIET_S)
    with Client(synod_cluster.endpoints, timeout=TIMEOUT_S) as client:
        yield client


def run_with_kills(cluster: Cluster, work: Callable[[int], int], *, threads: int, count: int, rounds: int) -> list[int]:
    """Calls `work` for each number. In each round, one thread kills a leader while the others work."""
    size = count // rounds
    results: list[int] = []

    def step(number: int, leader: int) -> int:
        if number % size == size // 4:
            cluster.kill(leader)
            assert cluster.leader() != leader
        return work(number)

    with ThreadPoolExecutor(threads) as pool:
        for turn in range(rounds):
            leader = cluster.leader(group=1 + turn % 2)
            results += pool.map(step, range(turn * size, (turn + 1) * size), itertools.repeat(leader))
            cluster.restart(leader)
    return results


def test_16_threads_count_exactly_while_leaders_are_killed(synod_cluster: Cluster, client: Client) -> None:
    sums = run_with_kills(synod_cluster, lambda _: client.incr("count"), threads=16, count=10_000, rounds=4)
    assert sorted(sums) == list(range(1, 10_001))
    assert client.get("count") == b"10000"


def test_a_watched_cache_equals_the_export(synod_cluster: Cluster, client: Client) -> None:
    cache: dict[str, str] = {}

    def follow(watch: synod.Watch) -> None:
        for event in watch:
            if event.kind is EventKind.RESYNC:
                cache.clear()
            elif event.kind in (EventKind.PUT, EventKind.EXISTS):
                cache[event.key.decode()] = event.value.decode()
            elif event.kind is EventKind.DELETED:
                del cache[event.key.decode()]

    def change(number: int) -> int:
        return client.put(str(number % 401), str(number)) if number % 5 else client.delete(str(number // 2))

    client.put("before", "the watch")
    with ThreadPoolExecutor() as pool, client.watch(with_state=True) as watch:
        following = pool.submit(follow, watch)
        run_with_kills(synod_cluster, change, threads=4, count=600, rounds=2)
        synod_cluster.kill(1, 2, 3)
        until(lambda: watch.error)
        synod_cluster.restart(1, 2, 3)
        client.put("after", "the outage")
        export = {row["key"]: row["value"] for row in map(json.loads, synod_cluster.kvctl("export").splitlines())}
        until(lambda: cache == export or following.done())
        until(lambda: watch.error is None)
    following.result()
    assert cache == export and len(export) > 200


def test_lock_holders_never_overlap(synod_cluster: Cluster, client: Client) -> None:
    inside = threading.Lock()
    tokens: list[int] = []

    def hold(_: int) -> int:
        with client.lock("lock", ttl=600, wait=TIMEOUT_S) as lock:
            assert inside.acquire(blocking=False)
            tokens.append(lock.token)
            version = client.put("count", str(int(client.get("count") or 0) + 1))
            inside.release()
        return version

    run_with_kills(synod_cluster, hold, threads=10, count=120, rounds=2)
    assert client.get("count") == b"120"
    assert tokens == sorted(set(tokens))


def test_calls_and_watches_leave_a_paused_node(
    synod_cluster: Cluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client(synod_cluster.endpoints, timeout=TIMEOUT_S) as watcher, watcher.watch("count", exact=True) as watch:
        assert client.incr("count") == 1
        assert next_event(watch).value == b"1"
        synod_cluster.pause(1)
        assert client.incr("count") == 2
        monkeypatch.setattr("synod._watch.SILENCE_S", 3)
        assert next_event(watch).value == b"2"
        synod_cluster.resume(1)
        assert client.incr("count") == 3
        assert next_event(watch).value == b"3"
