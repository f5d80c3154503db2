"""Retries, sessions and outcomes."""

from concurrent.futures import ThreadPoolExecutor
from concurrent.futures import TimeoutError as FutureTimeoutError

import pytest
from grpc import StatusCode
from support import TIMEOUT_S, Fault, Relay, until

import synod
from synod import Client, Outcome
from synod._clock import now
from synod._retries import Retries
from synod.testing import Cluster


@pytest.mark.parametrize(
    "fault",
    [
        Fault(executes=True),
        pytest.param(Fault(executes=True, hangs=True), marks=pytest.mark.slow),
        Fault(StatusCode.FAILED_PRECONDITION, "SESSION_EXPIRED"),
        Fault(StatusCode.RESOURCE_EXHAUSTED, "BUSY"),
        Fault(StatusCode.RESOURCE_EXHAUSTED, "DISK_FULL"),
        Fault(StatusCode.ABORTED, "CONFLICT"),
    ],
)
def test_a_retried_write_counts_once(relay: Relay, key: bytes, fault: Fault) -> None:
    relay.faults.append(fault)
    with Client(relay.address, timeout=TIMEOUT_S) as client:
        assert (client.incr(key), client.get(key)) == (1, b"1")
    assert len(relay.writes) > 1 and len(set(relay.writes)) == 1


@pytest.mark.parametrize(
    ("first", "outcome"), [(Fault(code="NO_LEADER"), Outcome.NOT_EXECUTED), (Fault(), Outcome.UNKNOWN)]
)
def test_the_outcome_covers_all_attempts(
    relay: Relay, key: bytes, first: Fault, outcome: Outcome, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    relay.faults.extend([first, Fault(StatusCode.RESOURCE_EXHAUSTED, "STATE_FULL")])
    with Client(relay.address, timeout=TIMEOUT_S) as client, pytest.raises(synod.LimitError) as raised:
        client.incr(key)
    assert raised.value.outcome is outcome


def test_a_write_that_reached_no_node_was_not_executed(dead_address: str) -> None:
    with (
        Client(dead_address, timeout=0.1) as client,
        pytest.raises(synod.UnavailableError, match=dead_address) as raised,
    ):
        client.incr("k")
    assert raised.value.outcome is Outcome.NOT_EXECUTED


def test_a_dead_endpoint_is_skipped(dead_address: str, shared: Cluster, key: bytes) -> None:
    with Client(f"{dead_address}, {shared.endpoints[0]}", timeout=TIMEOUT_S) as client:
        assert client.incr(key) == 1


@pytest.mark.parametrize(
    ("status", "code"),
    [(StatusCode.UNAUTHENTICATED, "NOT_AUTHENTICATED"), (StatusCode.PERMISSION_DENIED, "NOT_ALLOWED")],
)
def test_a_rejection_is_final_only_if_no_endpoint_serves_the_client(
    relay: Relay,
    shared: Cluster,
    dead_address: str,
    key: bytes,
    status: StatusCode,
    code: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    relay.broken["Incr"] = Fault(status, code)
    with Client([relay.address, dead_address, *shared.endpoints], timeout=TIMEOUT_S) as client:
        assert client.incr(key) == 1
    with (
        Client([relay.address, dead_address], timeout=TIMEOUT_S) as client,
        pytest.raises(synod.AccessError, match=code),
    ):
        client.incr(key)
    assert len(relay.writes) == 2


def test_a_dead_endpoint_does_not_hide_the_reason_that_a_node_gave() -> None:
    retries = Retries(endpoint_count=2)
    for code in ("NO_LEADER", "UNAVAILABLE", "TIMEOUT"):
        assert retries.choose_pause(synod.UnavailableError(code, ""))
    assert retries.reason.code == "NO_LEADER"


def test_retries_pause_during_an_outage(relay: Relay, key: bytes) -> None:
    relay.broken["Incr"] = Fault()
    with Client(relay.address, timeout=0.3) as client, pytest.raises(synod.UnavailableError):
        client.incr(key)
    assert len(relay.writes) <= 7


def test_a_busy_cluster_gets_retries_only_within_the_budget(
    relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._budget.TOKENS_MAX", 2)
    monkeypatch.setattr("synod._budget.TOKENS_PER_S", 0)
    relay.faults.extend([Fault(StatusCode.RESOURCE_EXHAUSTED, "BUSY")] * 3)
    with ThreadPoolExecutor() as pool, Client(relay.address, timeout=TIMEOUT_S) as client:
        refused = pool.submit(client.incr, key)
        until(lambda: not relay.faults)
        with pytest.raises(FutureTimeoutError):
            refused.result(timeout=0.2)
        # Five successful calls earn one retry.
        assert [client.incr(key) for _ in range(5)] == [1, 2, 3, 4, 5]
        assert refused.result() == 6


def test_no_retry_follows_a_sleep_that_outlasts_the_session(
    relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    relay.faults.append(Fault(executes=True))
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._calls.now", lambda: now() + 3600 * len(relay.writes))
    with Client(relay.address, timeout=TIMEOUT_S) as client, pytest.raises(synod.UnavailableError) as raised:
        client.incr(key)
    assert (len(relay.writes), raised.value.outcome) == (1, Outcome.UNKNOWN)


def test_short_lived_clients_share_a_session(relay: Relay, key: bytes) -> None:
    assert [Client(relay.address, timeout=TIMEOUT_S).incr(key) for _ in range(5)] == [1, 2, 3, 4, 5]
    assert len(relay.sessions()) == 1


def test_close_cancels_a_write_and_refuses_the_next(relay: Relay, key: bytes) -> None:
    relay.broken["Incr"] = Fault(hangs=True)
    with ThreadPoolExecutor() as pool, Client(relay.address, timeout=TIMEOUT_S) as client:
        write = pool.submit(client.incr, key)
        until(lambda: relay.writes)
    with pytest.raises(synod.ClosedError, match="outcome: unknown"):
        write.result()
    with pytest.raises(synod.ClosedError, match="outcome: not executed"):
        client.incr(key)
