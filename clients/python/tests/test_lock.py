"""Locks. Their times to live are long, and the tests advance the clock."""

import asyncio
import gc
import math
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import bridge
import pytest
from grpc import StatusCode
from support import TIMEOUT_S, Fault, Relay, program, until

import synod
from synod import Client, _sessions, _waiter
from synod._clock import now
from synod.generated import synod_pb2 as pb
from synod.testing import Cluster

TTL_S = 4000


def test_a_held_lock_keeps_others_out(client: Client, shared: Cluster, key: bytes) -> None:
    with client.lock(key, ttl=TTL_S) as first:
        assert f"\t{first.token}\tprocess {os.getpid()}" in shared.kvctl("lock", "list", "--prefix", key.decode())
        for wait in (0, 0.05):
            with pytest.raises(synod.LockHeldError):
                client.lock(key, wait=wait)
        with pytest.raises(RuntimeError, match="one `with` block"), first:
            pass
    with pytest.raises(KeyError), client.lock(key, ttl=TTL_S, wait=0) as second:
        raise KeyError
    assert second.token > first.token
    assert client.get(key) is None


def test_a_replaced_holder_notices_and_cannot_write_or_release(client: Client, key: bytes) -> None:
    with pytest.raises(synod.LockLostError), client.lock(key, ttl=TTL_S) as lock:
        client.put(key, "another")
        with pytest.raises(synod.LockLostError):
            client.txn(lock.guard().put(key, "late"))
        assert lock.wait_lost(TIMEOUT_S)
    assert client.get(key) == b"another"


def test_a_lock_is_renewed(client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    with client.lock(key, ttl=TTL_S) as lock:
        for step in (1, 2, 3):
            client.expire(key, None)
            monkeypatch.setattr("synod._lock.now", lambda step=step: now() + step * 0.3 * TTL_S)
            until(lambda: client.ttl(key) != math.inf)
        assert lock.is_held


def test_a_holder_without_renewals_gives_up_before_the_key_expires(
    relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client(relay.address, timeout=TIMEOUT_S) as client:
        lock = client.lock(key, ttl=TTL_S)
        relay.broken["Txn"] = Fault()
        for share, is_held in ((0.6, True), (0.75, False), (0, False)):
            monkeypatch.setattr("synod._lock.now", lambda share=share: now() + share * TTL_S)
            assert lock.is_held == is_held


def test_a_claim_without_a_response_is_recognized(
    relay: Relay, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    relay.broken["Cas"] = Fault(executes=True)
    # The first write runs into its timeout.
    monkeypatch.setattr("synod._calls.now", lambda: now() + TIMEOUT_S * bool(relay.writes))
    with Client(relay.address, timeout=TIMEOUT_S) as holder, holder.lock(key, ttl=TTL_S, wait=TIMEOUT_S) as lock:
        assert client.txn(lock.guard().get(key))


def test_ctrl_c_undoes_a_claim(relay: Relay, client: Client, key: bytes) -> None:
    relay.broken["Cas"] = Fault(executes=True, hangs=True)
    with program([relay.address], f"synod._lock.ATTEMPT_S = {TIMEOUT_S}; client.lock({key!r}, ttl={TTL_S})") as process:
        until(lambda: client.get(key))
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT_S) == -signal.SIGINT
    assert client.get(key) is None


def test_a_waiter_gets_the_lock_of_a_vanished_holder(client: Client, shared: Cluster, key: bytes) -> None:
    with Client(shared.endpoints, timeout=TIMEOUT_S) as other:
        abandoned = other.lock(key, ttl=TTL_S)
    assert not abandoned.is_held
    assert client.ttl(key) == pytest.approx(TTL_S, abs=600)
    client.expire(key, 0.2)
    with client.lock(key, ttl=TTL_S, wait=TIMEOUT_S) as lock:
        assert lock.token > abandoned.token


def test_a_forgotten_lock_is_no_longer_renewed(client: Client, key: bytes, caplog: pytest.LogCaptureFixture) -> None:
    threads = set(threading.enumerate())
    client.lock(key, ttl=TTL_S)
    until(lambda: set(threading.enumerate()) <= threads)
    assert f"nothing references the lock {key!r}" in caplog.text
    # The program may still rely on the token, so the key stays until it expires.
    assert client.get(key)


def test_a_lock_of_a_cancelled_gather_is_no_longer_renewed(
    client: Client, shared: Cluster, key: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    def is_reported() -> bool:
        gc.collect()
        return f"nothing references the lock {key + b'free'!r}" in caplog.text

    async def cancel_gather(tasks: synod.aio.Client) -> None:
        free = asyncio.create_task(tasks.lock(key + b"free", ttl=TTL_S))
        both = asyncio.gather(free, tasks.lock(key, ttl=TTL_S))
        await free
        both.cancel()
        await asyncio.wait([both])
        both.exception()

    tasks = synod.aio.Client(shared.endpoints, timeout=TIMEOUT_S)
    with client.lock(key, ttl=TTL_S):
        asyncio.run(cancel_gather(tasks))
        until(is_reported)
    asyncio.run(tasks.close())


def test_the_end_of_a_block_releases_a_lock_after_close(
    client: Client, shared: Cluster, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._lock.ATTEMPT_S", TIMEOUT_S)

    async def use() -> None:
        holder = synod.aio.Client(shared.endpoints, timeout=TIMEOUT_S)
        async with holder.lock(key, ttl=TTL_S, wait=0):
            await holder.close()

    holder = Client(shared.endpoints, timeout=TIMEOUT_S)
    with pytest.raises(synod.LockLostError), holder.lock(key, ttl=TTL_S):
        holder.close()
    assert client.get(key) is None
    with pytest.raises(synod.LockLostError):
        asyncio.run(use())
    assert client.get(key) is None


@pytest.mark.parametrize("turns", range(8))
def test_a_task_that_is_cancelled_just_before_close_releases_its_lock(
    client: Client, shared: Cluster, key: bytes, turns: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._lock.ATTEMPT_S", TIMEOUT_S)

    async def work(holder: synod.aio.Client, held: asyncio.Event) -> None:
        async with holder.lock(key, ttl=TTL_S):
            held.set()
            try:
                await asyncio.sleep(TIMEOUT_S)
            finally:
                for _ in range(turns):
                    await asyncio.sleep(0)

    async def shut_down() -> None:
        async with synod.aio.Client(shared.endpoints, timeout=TIMEOUT_S) as holder:
            held = asyncio.Event()
            task = asyncio.create_task(work(holder, held))
            await held.wait()
            task.cancel()

    asyncio.run(shut_down())
    assert client.get(key) is None


def test_close_undoes_a_claim(relay: Relay, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._lock.ATTEMPT_S", TIMEOUT_S)
    relay.broken["Cas"] = Fault(executes=True, hangs=True)
    with ThreadPoolExecutor() as pool, Client(relay.address, timeout=TIMEOUT_S) as holder:
        claim = pool.submit(holder.lock, key, ttl=TTL_S)
        until(lambda: client.get(key))
    assert isinstance(claim.exception(), synod.ClosedError)
    assert client.get(key) is None


def test_the_undoing_of_a_claim_acknowledges_it_in_a_shared_session(
    relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    pool = _sessions.Pool(spread=1)
    earlier = pool.open(1)
    monkeypatch.setattr("synod._sessions._locks", pool)
    monkeypatch.setattr("synod._lock.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    relay.broken["Cas"] = Fault()
    with Client(relay.address, timeout=TIMEOUT_S) as holder:
        monkeypatch.setattr(holder._caller.transport.closed, "wait", lambda _: earlier.close())
        monkeypatch.setattr("synod._retries.Retries.choose_pause", lambda retries, error: retries._errors.append(error))
        with pytest.raises(synod.UnavailableError):
            holder.lock(key, ttl=TTL_S, wait=0)
    claim = pb.CasRequest.FromString(relay.writes[0]).session
    undoing = pb.TxnRequest.FromString(relay.writes[-1]).session
    assert claim.ack_through == 0
    assert (undoing.client, undoing.ack_through) == (claim.client, claim.sequence)


def test_a_holder_whose_checks_are_throttled_renews_instead(relay: Relay, client: Client, key: bytes) -> None:
    with Client(relay.address, timeout=TIMEOUT_S) as holder:
        lock = holder.lock(key, ttl=TTL_S)
        relay.broken["Get"] = Fault(code="THROTTLED")
        client.delete(key)
        assert lock.wait_lost(TIMEOUT_S)


def test_failed_checks_and_releases_are_reported(relay: Relay, key: bytes, caplog: pytest.LogCaptureFixture) -> None:
    with Client(relay.address, timeout=TIMEOUT_S) as holder:
        lock = holder.lock(key, ttl=TTL_S)
        relay.broken["Get"] = relay.broken["Txn"] = Fault(StatusCode.PERMISSION_DENIED, "NOT_ALLOWED")
        until(lambda: lock.error and lock.error.code == "NOT_ALLOWED")
        del relay.broken["Get"]
        until(lambda: lock.error is None)
        assert lock.release() and lock.error
    assert f"the check of the lock {key!r} has failed" in caplog.text
    assert f"the release of the lock {key!r} has failed: NOT_ALLOWED" in caplog.text


def test_a_lock_keeps_the_session_that_took_it(relay: Relay, key: bytes) -> None:
    with Client(relay.address, timeout=TIMEOUT_S) as holder, holder.lock(key, ttl=TTL_S):
        holder.incr(key + b"count")
    # Retries repeat the same bytes.
    take, increment, release = dict.fromkeys(relay.writes)
    session = pb.CasRequest.FromString(take).session.client
    assert pb.TxnRequest.FromString(release).session.client == session
    assert pb.IncrRequest.FromString(increment).session.client != session


def count_queued() -> int:
    return sum(place.is_queued for place in _waiter._places.copy())


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow machine doesn't make a waiter leave its queue."""
    monkeypatch.setattr("synod._waiter.JOIN_S", TIMEOUT_S)
    monkeypatch.setattr("synod._waiter.SILENCE_S", TIMEOUT_S)


@pytest.mark.usefixtures("patient")
def test_threads_and_tasks_wait_in_one_queue_without_reading_the_key(relay: Relay, client: Client, key: bytes) -> None:
    def block(waiter: Client) -> int:
        with waiter.lock(key, ttl=TTL_S) as lock:
            return lock.token

    async def wait() -> int:
        async with synod.aio.Client(relay.address, timeout=TIMEOUT_S) as waiter, waiter.lock(key, ttl=TTL_S) as lock:
            return lock.token

    with ThreadPoolExecutor(4) as pool, Client(relay.address, timeout=TIMEOUT_S) as waiter:
        with client.lock(key, ttl=TTL_S, wait=0):
            tokens = []
            for number in range(4):
                tokens.append(pool.submit(asyncio.run, wait()) if number % 2 else pool.submit(block, waiter))
                until(lambda: count_queued() == len(tokens))
            assert (relay.count("Wait"), relay.count("Get"), relay.count("Cas")) == (4, 0, 0)
        assert len({token.result() for token in tokens}) == 4


@pytest.mark.usefixtures("patient")
def test_a_ticket_restores_the_place_of_a_waiter(client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    def block() -> int:
        with client.lock(key, ttl=TTL_S) as lock:
            return lock.token

    # Without its ticket, the first waiter would return as the last one.
    encode = _waiter._encode
    monkeypatch.setattr(_waiter, "_encode", lambda name, _waited_s, ticket: encode(name, 0, ticket))
    with ThreadPoolExecutor(2) as pool:
        with client.lock(key, ttl=TTL_S, wait=0):
            until(lambda: not _waiter._places)
            first = pool.submit(block)
            until(lambda: count_queued() == 1)
            (old_place,) = _waiter._places
            second = pool.submit(block)
            until(lambda: count_queued() == 2)
            (second_place,) = _waiter._places - {old_place}
            old_place.leave()
            until(lambda: old_place.has_ended and count_queued() == 2)
            (new_place,) = _waiter._places - {second_place}
            assert new_place.ticket == old_place.ticket != second_place.ticket
        assert first.result() != second.result()


@pytest.mark.usefixtures("patient")
def test_a_waiter_that_gives_up_leaves_the_queue(client: Client, shared: Cluster, key: bytes) -> None:
    async def cancel() -> None:
        async with synod.aio.Client(shared.endpoints, timeout=TIMEOUT_S) as waiter:
            task = asyncio.create_task(waiter.lock(key, ttl=TTL_S))
            await asyncio.to_thread(until, count_queued)
            task.cancel()
            await asyncio.to_thread(until, lambda: not _waiter._places)

    with client.lock(key, ttl=TTL_S, wait=0):
        asyncio.run(cancel())
        with pytest.raises(synod.LockHeldError):
            client.lock(key, wait=0.01)
        until(lambda: not _waiter._places)


@pytest.mark.parametrize(
    "refusal",
    [
        Fault(StatusCode.UNIMPLEMENTED, "UNIMPLEMENTED"),
        Fault(StatusCode.PERMISSION_DENIED, "NOT_ALLOWED"),
        Fault(StatusCode.RESOURCE_EXHAUSTED, "BUSY"),
        Fault(hangs=True),
    ],
)
def test_a_waiter_without_a_queue_polls(relay: Relay, client: Client, key: bytes, refusal: Fault) -> None:
    relay.broken["Wait"] = refusal
    with ThreadPoolExecutor() as pool, Client(relay.address, timeout=TIMEOUT_S) as waiter:
        with client.lock(key, ttl=TTL_S):
            waiting = pool.submit(waiter.lock, key, ttl=TTL_S)
            until(lambda: relay.count("Get"))
        assert waiting.result().release()


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("connect", [Client, bridge.connect], ids=["blocking", "asyncio"])
def test_a_waiter_names_a_key_that_has_become_permanent(
    client: Client, shared: Cluster, key: bytes, connect: Any, caplog: pytest.LogCaptureFixture
) -> None:
    with ThreadPoolExecutor() as pool, connect(shared.endpoints, timeout=TIMEOUT_S) as waiter:
        client.put(key, "holder", ttl=TTL_S)
        until(lambda: not _waiter._places)
        waiting = pool.submit(waiter.lock, key, ttl=TTL_S)
        until(count_queued)
        assert "never expires" not in caplog.text
        client.put(key, "corrected")
        until(lambda: f"the key {key!r} never expires" in caplog.text)
        for wait in (0, 0.01):
            with pytest.raises(synod.LockHeldError, match="never expires"):
                waiter.lock(key, wait=wait)
        client.delete(key)
        assert waiting.result().release()


def test_the_reads_of_a_waiter_end_with_its_wait(relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._waiter.READ_S_MIN", 0.01)
    relay.broken["Wait"] = relay.broken["Get"] = Fault(code="NO_LEADER")
    with ThreadPoolExecutor() as pool, Client(relay.address, timeout=1800) as client:
        error = pool.submit(client.lock, key, wait=0.1).exception(TIMEOUT_S)
    assert isinstance(error, synod.UnavailableError)
    assert error.outcome is synod.Outcome.NOT_EXECUTED
