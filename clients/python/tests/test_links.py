"""The faults of one client, and the timeline of a failed test."""

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support import TIMEOUT_S, until

import synod
from synod import Batch, Client, Outcome, Txn, _timeline
from synod._clock import now
from synod.testing import Cluster

TTL_S = 4000


@pytest.fixture
def cluster(two_groups: Cluster) -> Iterator[Cluster]:
    yield two_groups
    two_groups.heal()


def test_only_the_next_write_of_one_client_loses_its_reply(
    cluster: Cluster, db: Any, other: Client, key: bytes
) -> None:
    cluster.lose_next_reply(db)
    assert other.incr(key) == 1
    assert db.mget(key, key + b"absent") == [b"1", None]
    assert db.batch(Batch().get(key)) == [db.run(lambda tx: tx.get(key))] == [it.value for it in db.scan(key)]
    assert db.lock(key + b"lock", ttl=TTL_S).release()
    with pytest.raises(synod.UnavailableError) as raised:
        db.incr(key)
    assert raised.value.outcome is Outcome.UNKNOWN
    assert db.incr(key) == 3
    cluster.lose_next_reply(db)
    cluster.heal()
    assert db.incr(key) == 4


def test_a_run_whose_commit_loses_its_reply_does_not_run_again(cluster: Cluster, db: Any, key: bytes) -> None:
    seen = []

    def add(tx: Any) -> None:
        seen.append(tx.get_json(key))
        tx.put_json(key, (seen[-1] or 0) + 1)

    lock = db.lock(key + b"lock", ttl=TTL_S)
    for runner in (db, lock):
        cluster.lose_next_reply(db)
        with pytest.raises(synod.UnavailableError) as raised:
            runner.run(add)
        assert raised.value.outcome is Outcome.UNKNOWN
    assert (seen, db.get_json(key)) == ([None, 1], 2)
    assert lock.release()


def test_any_kind_of_write_can_lose_its_reply(cluster: Cluster, db: Any, key: bytes) -> None:
    for _ in range(3):
        cluster.lose_next_reply(db)
    with pytest.raises(synod.UnavailableError, match="unknown"):
        db.cas(key, "mismatch", "1")
    with pytest.raises(synod.UnavailableError, match="unknown"):
        db.txn(Txn().incr(key).get(key))
    with pytest.raises(synod.BatchError) as raised:
        db.batch(Batch().incr(key).get(key))
    assert [error.outcome for error in raised.value.results] == [Outcome.UNKNOWN, Outcome.NOT_EXECUTED]
    assert db.incr(key) == 3


def test_a_client_is_cut_off_until_the_heal(cluster: Cluster, db: Any, other: Client, key: bytes) -> None:
    with db.watch(key) as watch:
        db.get(key)
        cluster.cut_off(db)
        assert other.incr(key) == 1
        with pytest.raises(synod.UnavailableError):
            db.incr(key, timeout=0.2)
        until(lambda: watch.error)
        assert watch.poll() is None
        cluster.heal()
        assert db.incr(key) == 2
        assert watch.poll(TIMEOUT_S).value == b"1"


def test_a_delay_holds_back_the_requests_of_one_client(cluster: Cluster, db: Any, other: Client, key: bytes) -> None:
    cluster.delay_requests(0.2, client=db)
    began = now()
    assert db.incr(key) == 1
    assert now() - began >= 0.2
    cluster.delay_requests(10 * TIMEOUT_S, client=db)
    assert other.incr(key) == 2
    cluster.heal()
    assert db.incr(key) == 3


def test_a_delayed_write_runs_after_its_timeout(cluster: Cluster, db: Any, other: Client, key: bytes) -> None:
    def runs_late() -> object:
        with pytest.raises(synod.UnavailableError):
            db.put(key, "late", timeout=0.2)
        return watch.poll(5)

    with other.watch(key) as watch:
        cluster.delay_requests(0.5, client=db)
        until(runs_late)


def test_a_fault_refuses_a_client_that_it_would_miss(cluster: Cluster, client: Client, dead_address: str) -> None:
    ordinary = Client(dead_address)
    assert ordinary._caller.transport.link is None
    for stranger in (client, ordinary):
        with pytest.raises(ValueError, match="endpoints"):
            cluster.cut_off(stranger)
    with pytest.raises(TypeError, match="not str"):
        cluster.lose_next_reply("client")  # type: ignore[arg-type]


def test_a_cluster_gives_its_clients_tls_and_closes_them() -> None:
    with Cluster(None, "--nodes", 1, "--tls") as cluster:
        client = cluster.client(timeout=TIMEOUT_S)
        cluster.lose_next_reply(client)
        with pytest.raises(synod.UnavailableError):
            client.incr("a")
        assert client.get("a") == b"1"
    with pytest.raises(synod.ClosedError):
        client.get("a")


def test_the_timeline_stays_short_and_keeps_its_faults(cluster: Cluster, db: Any, key: bytes) -> None:
    cluster.heal()
    for _ in range(2 * _timeline.CALLS_MAX):
        db.put(key, bytes(1000))
    db.mget([key] * 100)
    first, *calls = _timeline.render()
    assert first.endswith("FAULT heal")
    assert len(calls) == _timeline.CALLS_MAX and max(map(len, calls)) < 1000


@pytest.mark.slow
def test_a_failed_test_shows_its_timeline_and_its_command(tmp_path: Path) -> None:
    (tmp_path / "test_shop.py").write_text(f"""
import asyncio, pytest, synod
@pytest.mark.synod(nodes=1)
@pytest.mark.parametrize("key", ["a b"])
def test_sale(synod_cluster, key):
    synod_cluster.disconnect()
    asyncio.run(synod.aio.Client(synod_cluster.endpoints, timeout={TIMEOUT_S}).put(key, "4"))
    client = synod_cluster.client(timeout={TIMEOUT_S})
    synod_cluster.lose_next_reply(client)
    client.incr(key)
def test_without_synod():
    assert False
""")

    def run_pytest(*arguments: str) -> str:
        return subprocess.run([sys.executable, "-m", *arguments], cwd=tmp_path, capture_output=True, text=True).stdout

    _, section = run_pytest("pytest").split("Synod: the last faults and calls")
    lines = re.findall(r"^ *[\d.]+ s  (.*?)(?: \([\d.]+ s\))?$", section, re.MULTILINE)
    assert [re.sub(r"version=\d+", "version=N", line) for line in lines] == [
        "FAULT disconnect",
        "client 1: Put {key='a b' value='4'} -> {length=1 version=N}",
        "FAULT client 2 loses the reply to its next write",
        "client 2: Incr {key='a b' by=1} -> {value=5 version=N}, but the reply is lost",
    ]
    (command,) = re.findall("Run it again: (.*)", section)
    assert " 1 failed in " in run_pytest(*shlex.split(command))
