"""Switchovers and failovers between two clusters."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from grpc import StatusCode
from mirrors import Mirror, start_mirror
from support import TIMEOUT_S, Fault, Relay, next_event, until

import synod
from synod import Client, EventKind, Outcome

# No lock expires during a test.
TTL_S = 3600


@pytest.fixture
def mirror() -> Iterator[Mirror]:
    with start_mirror() as mirror:
        yield mirror


@pytest.mark.slow
def test_writes_watches_and_locks_continue_through_switchovers(mirror: Mirror) -> None:
    counts: list[int] = []
    done = threading.Event()

    def count() -> None:
        while not done.wait(0.005):
            counts.append(client.incr("count"))

    def wait_for_writes() -> None:
        goal = len(counts) + 10
        until(lambda: len(counts) >= goal or any(writer.done() for writer in writers))

    with (
        ThreadPoolExecutor() as pool,
        mirror.connect() as client,
        client.watch("count") as watch,
        client.lock("lock", ttl=TTL_S) as lock,
    ):
        writers = [pool.submit(count) for _ in range(3)]
        events = pool.submit(read_until_deleted, watch)
        wait_for_writes()
        for to in ("target", "source", "target"):
            mirror.switch_over(to)
            wait_for_writes()
            assert lock.is_held and client.txn(lock.guard().put("primary", to)).held
        done.set()
        for writer in writers:
            writer.result()
        client.delete("count")
        assert sorted(counts) == events.result() == list(range(1, len(counts) + 1))


def read_until_deleted(watch: synod.Watch) -> list[int]:
    values = []
    while (event := next_event(watch)).kind is not EventKind.DELETED:
        assert event.kind is EventKind.PUT
        values.append(int(event.value))
    return values


def test_a_failover_ends_old_clients(mirror: Mirror) -> None:
    # Each client must notice the failover by itself.
    with mirror.connect() as writer, mirror.connect() as watcher, mirror.connect() as holder:
        writer.put("old", "1")
        watch = watcher.watch("quiet")
        lock = holder.lock("lock", ttl=TTL_S)
        mirror.fail_over()
        with pytest.raises(synod.PreconditionError, match="ANOTHER_CLUSTER"):
            next_event(watch)
        assert lock.wait_lost(TIMEOUT_S)
        with pytest.raises(synod.PreconditionError, match="ANOTHER_CLUSTER"):
            writer.incr("count")
    with mirror.connect() as client:
        assert client.incr("count") == 1


@pytest.mark.slow
def test_a_client_needs_an_endpoint_of_the_primary(mirror: Mirror) -> None:
    with mirror.connect() as client:
        assert client.incr("count") == 1
    # A slow machine needs a longer timeout to receive any response.
    for timeout in (0.3, 3, TIMEOUT_S):
        with Client(mirror.target, timeout=timeout) as client, pytest.raises(synod.UnavailableError) as raised:
            client.get("count")
        if raised.value.code == "NOT_PRIMARY":
            break
    assert str(raised.value).startswith("NOT_PRIMARY")


@pytest.mark.parametrize(
    ("first", "outcome"), [(Fault(code="NOT_PRIMARY"), Outcome.NOT_EXECUTED), (Fault(), Outcome.UNKNOWN)]
)
def test_the_error_of_a_failover_lasts_and_keeps_the_outcome(
    relay: Relay, key: bytes, first: Fault, outcome: Outcome, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    relay.faults.extend([first, Fault(StatusCode.FAILED_PRECONDITION, "ANOTHER_CLUSTER")])
    with Client(relay.address, timeout=TIMEOUT_S) as client:
        for expected in (outcome, Outcome.NOT_EXECUTED):
            with pytest.raises(synod.PreconditionError, match="ANOTHER_CLUSTER") as raised:
                client.incr(key)
            assert raised.value.outcome is expected
    assert relay.writes == [relay.writes[0]] * 2
