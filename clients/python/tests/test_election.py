"""Locks with a value, and `lead`. Their times to live are long, and the tests advance the clock."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from support import TIMEOUT_S, Fault, Relay, until

import synod
from synod import Client, aio
from synod._clock import now
from synod.testing import Cluster

TTL_S = 4000


def test_retry_stands_for_election_again_but_gives_up_on_a_lost_lock(other: Client, key: bytes) -> None:
    def work(lock: synod.Lock) -> int:
        term = other.incr(key + b"terms")
        if term < 3:
            other.delete(key)
        lock.run(lambda tx: tx.get(key))
        return term

    assert synod.retry(lambda: other.lead(key, "me", work, ttl=TTL_S)) == 3
    lost = other.lock(key, ttl=TTL_S)
    other.delete(key)
    with pytest.raises(synod.LockLostError):
        synod.retry(lambda: lost.run(lambda tx: tx.get(key)))
    lost.release()


def test_a_leader_passes_on_the_loss_of_another_lock(other: Client, key: bytes) -> None:
    lost = other.lock(key + b"other", ttl=TTL_S)
    other.delete(key + b"other")
    with pytest.raises(synod.LockLostError, match=r"other.* is lost") as raised:
        other.lead(key, "me", lambda _: lost.run(lambda tx: tx.get(key)), ttl=TTL_S)
    assert raised.value.outcome is synod.Outcome.NOT_EXECUTED
    lost.release()


def test_the_blocking_retry_refuses_a_coroutine() -> None:
    with pytest.raises(TypeError, match="aio"):
        _ = synod.retry(lambda: asyncio.sleep(0))


def test_retry_of_asyncio_ends_at_the_first_final_error() -> None:
    errors = [synod.InvalidError("INVALID", ""), synod.ConflictError("CONFLICT", "")]

    async def fail() -> None:
        raise errors.pop()

    with pytest.raises(synod.InvalidError):
        asyncio.run(aio.retry(fail))


def test_a_rival_with_the_same_value_is_not_elected(db: Any, other: Client, key: bytes) -> None:
    assert db.leader(key) is None
    first = db.campaign(key, "web1:80", ttl=TTL_S)
    with pytest.raises(synod.LockHeldError):
        other.campaign(key, "web1:80", wait=0)
    assert db.leader(key) == b"web1:80"
    assert first.release()
    with other.lock(key, value="", ttl=TTL_S):
        assert db.leader(key) == b""
    with pytest.raises(TypeError):
        db.campaign(key, None)


def test_a_failed_claim_spares_a_rival_with_the_same_value(
    relayed_db: Any, db_relay: Relay, other: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    rivals: list[synod.Lock] = []

    def elect_rival_and_give_up(retries: Any, error: synod.Error) -> None:
        retries._errors.append(error)
        monkeypatch.setattr("synod._retries.Retries.choose_pause", choose_pause)
        rivals.append(other.campaign(key, "same", ttl=TTL_S))

    choose_pause = synod._retries.Retries.choose_pause
    relayed_db.put(key + b"greeted", "")
    db_relay.broken["Cas"] = db_relay.broken["Batch"] = Fault()
    relayed_db._caller._may_gather = lambda *_: False
    monkeypatch.setattr("synod._retries.Retries.choose_pause", elect_rival_and_give_up)
    with pytest.raises(synod.UnavailableError):
        relayed_db.campaign(key, "same", ttl=TTL_S, wait=0)
    assert rivals[0].release()


def test_a_cancelled_claim_is_undone(
    shared: Cluster, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._lock.ATTEMPT_S", TIMEOUT_S)
    write = aio._calls.AsyncCaller.write

    async def use() -> None:
        async def cancel_and_write(*arguments: Any) -> Any:
            if arguments[1] == "Cas":
                campaign.cancel()
            methods.append(arguments[1])
            return await write(*arguments)

        monkeypatch.setattr(aio._calls.AsyncCaller, "write", cancel_and_write)
        async with aio.Client(shared.endpoints, timeout=TIMEOUT_S) as tasks:
            campaign = asyncio.create_task(tasks.campaign(key, "a", ttl=TTL_S))
            await asyncio.wait([campaign])
            assert campaign.cancelled()

    methods: list[str] = []
    asyncio.run(use())
    assert methods == ["Cas", "Txn"] and client.leader(key) is None


def test_lead_releases_after_a_result_or_an_exception(db: Any, other: Client, key: bytes) -> None:
    assert db.lead(key, "a", lambda lock: lock.run(lambda tx: tx.get(key)), ttl=TTL_S) == b"a"
    assert other.leader(key) is None
    with pytest.raises(ZeroDivisionError):
        db.lead(key, "a", lambda _: 1 / 0, ttl=TTL_S)
    with other.campaign(key, "b", ttl=TTL_S, wait=0), pytest.raises(synod.LockHeldError):
        db.lead(key, "a", lambda _: pytest.fail("not elected"), wait=0)


def test_lead_raises_if_its_key_was_replaced(db: Any, other: Client, key: bytes) -> None:
    with pytest.raises(synod.LockLostError):
        db.lead(key, "a", lambda _: other.put(key, "b"), ttl=TTL_S)
    assert other.leader(key) == b"b"


def test_the_blocking_client_leads_no_coroutine(client: Client, key: bytes) -> None:
    with pytest.raises(TypeError, match="plain function"):
        _ = client.lead(key, "a", lambda _: asyncio.sleep(0), ttl=TTL_S)


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_a_leader_that_is_cut_off_stops_before_a_rival_is_elected(
    shared: Cluster, client: Client, key: bytes, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    began, stopped = threading.Event(), threading.Event()

    def work(lock: synod.Lock) -> None:
        began.set()
        assert lock.wait_lost(TIMEOUT_S)
        with pytest.raises(synod.LockLostError):
            lock.run(lambda _: pytest.fail("the lock is lost"))
        stopped.set()

    async def work_until_cancelled(_: aio.Lock) -> None:
        began.set()
        with pytest.raises(asyncio.CancelledError):
            await asyncio.sleep(TIMEOUT_S)
        stopped.set()
        raise asyncio.CancelledError

    def lead() -> None:
        if isinstance(leader, Client):
            leader.lead(key, "a", work, ttl=TTL_S)
        else:
            asyncio.run(leader.lead(key, "a", work_until_cancelled, ttl=TTL_S))

    leader: Any = (Client if kind == "blocking" else aio.Client)(shared.endpoints, timeout=TIMEOUT_S)
    with ThreadPoolExecutor() as pool:
        leading = pool.submit(lead)
        assert began.wait(TIMEOUT_S)
        shared.cut_off(leader)
        monkeypatch.setattr("synod._lock.now", lambda: now() + TTL_S / 2)
        assert stopped.wait(TIMEOUT_S)
        assert client.leader(key) == b"a"
        client.expire(key, 0.001)
        with client.campaign(key, "b", ttl=TTL_S):
            shared.heal()
            assert isinstance(leading.exception(TIMEOUT_S), synod.LockLostError)
            assert client.leader(key) == b"b"


def test_a_failed_call_of_a_deposed_leader_reports_the_loss(client: Client, key: bytes) -> None:
    def work(lock: synod.Lock) -> None:
        client.delete(key)
        until(lambda: not lock.is_held)
        raise synod.UnavailableError("TIMEOUT", "no answer")

    with pytest.raises(synod.LockLostError) as raised:
        client.lead(key, "a", work, ttl=TTL_S)
    assert isinstance(raised.value.__cause__, synod.UnavailableError)


def test_a_cancelled_leader_releases_only_after_its_work_has_ended(shared: Cluster, key: bytes) -> None:
    async def use() -> None:
        waits = asyncio.Semaphore(0)
        holders = []

        async def work(_: aio.Lock) -> None:
            for _round in range(2):
                waits.release()
                with pytest.raises(asyncio.CancelledError):
                    await asyncio.sleep(TIMEOUT_S)
                holders.append(await tasks.leader(key))

        async with aio.Client(shared.endpoints, timeout=TIMEOUT_S) as tasks:
            leading = asyncio.create_task(tasks.lead(key, "a", work, ttl=TTL_S))
            for _ in range(2):
                await waits.acquire()
                leading.cancel()
            await asyncio.wait([leading])
            assert leading.cancelled() and holders == [b"a", b"a"]
            assert await tasks.leader(key) is None

    asyncio.run(use())
