"""The client for asyncio: cancellations, many tasks, and the event loop. `test_situations.py` tests its retries."""

import asyncio
import inspect
import random
import threading
from collections import Counter
from typing import Any

import pytest
from support import TIMEOUT_S, Fault, Relay, program, until

import synod
from synod import aio
from synod._transport import Transport
from synod.testing import Cluster

TTL_S = 3600


@pytest.fixture(autouse=True)
def forbid_calls_on_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    attempt = Transport.attempt

    def checked(*args: Any) -> Any:
        assert asyncio._get_running_loop() is None, "a network call blocks the event loop"
        return attempt(*args)

    monkeypatch.setattr(Transport, "attempt", checked)


@pytest.mark.parametrize("name", ["Cache", "Client", "Lock", "Transaction", "Watch"])
def test_both_clients_have_the_same_methods(name: str) -> None:
    def describe(kind: type) -> object:
        methods = [(name, it) for name, it in inspect.getmembers(kind, inspect.isfunction) if name[0] != "_"]
        return {
            name: [(p.name, p.kind, p.default) for p in inspect.signature(it).parameters.values()]
            for name, it in methods
        }

    assert describe(getattr(aio, name)) == describe(getattr(synod, name))


def test_one_client_serves_all_operations_on_several_loops(shared: Cluster, key: bytes) -> None:
    client = aio.Client(shared.endpoints, timeout=TIMEOUT_S)
    large = bytes(5 << 20)

    async def use() -> None:
        await client.put(key, large, ttl=TTL_S)
        assert await client.get(key) == large
        assert await client.cas(key, large, "1")
        assert await client.batch(synod.Batch().incr(key).get(key + b"absent")) == [2, None]
        assert await client.mget(key, key + b"absent") == [b"2", None]
        assert [entry.value async for entry in client.scan(key)] == [b"2"]
        reads = await asyncio.gather(*(client.read_keys(key) for _ in range(200)))
        assert {read.states[0] and read.states[0].value for read in reads} == {b"2"}
        assert await client.delete(key)

    asyncio.run(use())
    asyncio.run(use())
    asyncio.run(client.close())
    with pytest.raises(synod.ClosedError):
        asyncio.run(client.get(key))


def test_tasks_share_calls(relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)

    async def use() -> None:
        async with aio.Client(relay.address, timeout=1) as client:
            sums = await asyncio.gather(*(client.incr(key, timeout=TIMEOUT_S) for _ in range(500)))
            assert sorted(sums) == list(range(1, 501))

    asyncio.run(use())
    assert relay.count("Batch") == 1


@pytest.mark.parametrize("stuck_s", [0.01, 3600])
def test_calls_queue_unless_those_in_flight_are_stuck(
    relay: Relay, key: bytes, stuck_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod.aio._admission.CALLS_MAX", 2)
    monkeypatch.setattr("synod.aio._admission.STUCK_S", stuck_s)
    relay.broken["ReadKeys"] = Fault(hangs=True)

    async def use() -> None:
        async with aio.Client(relay.address, timeout=TIMEOUT_S) as client:
            stuck = [asyncio.create_task(client.read_keys(key, timeout=1800)) for _ in range(2)]
            await asyncio.sleep(0)
            if stuck_s > TIMEOUT_S:
                with pytest.raises(synod.UnavailableError, match=r"came first.*not executed"):
                    await client.incr(key, timeout=0.1)
                stuck[0].cancel()
            assert sorted(await asyncio.gather(*(client.incr(key) for _ in range(3)))) == [1, 2, 3]
            for task in stuck:
                task.cancel()

    asyncio.run(use())


def test_a_call_has_its_own_timeout_and_consistency(synod_cluster: Cluster) -> None:
    endpoint = synod_cluster.endpoints[0]

    async def use() -> None:
        async with aio.Client(endpoint, timeout=1800, consistency="stale") as client:
            waiting = asyncio.create_task(client.get("key", consistency="linearizable"))
            with pytest.raises(synod.UnavailableError):
                await client.get("key", consistency="linearizable", timeout=0.2)
            assert await client.get("key") == b"1"
            assert await client.batch(synod.Batch().get("key")) == [b"1"]
            assert [entry.value async for entry in client.scan()] == [b"1"]
            assert not waiting.done()
        with pytest.raises(synod.ClosedError):
            await waiting

    with synod.Client(endpoint, timeout=1800) as client:
        client.put("key", "1")
        until(lambda: client.get("key", consistency="stale"))
        synod_cluster.kill(2, 3)
        with pytest.raises(synod.UnavailableError):
            client.get("key", timeout=0.2)
        assert client.get("key", consistency="stale") == b"1"
    asyncio.run(use())


def test_a_cancelled_task_frees_its_lock(
    relay: Relay, client: synod.Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._lock.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._gather.REQUEST_BYTES_MAX", 0)

    async def cancel_repeatedly(task: asyncio.Task[Any]) -> None:
        while task.cancel():
            await asyncio.sleep(0)

    async def while_taking() -> None:
        async with aio.Client(relay.address, timeout=TIMEOUT_S) as relayed:
            relay.faults.append(Fault(executes=True, hangs=True))
            task = asyncio.create_task(relayed.lock(key, ttl=TTL_S))
            await asyncio.to_thread(until, lambda: client.get(key))
            await cancel_repeatedly(task)

    async def while_releasing() -> None:
        async with aio.Client(relay.address, timeout=TIMEOUT_S) as relayed:
            task = asyncio.create_task((await relayed.lock(key, ttl=TTL_S)).release())
            await asyncio.sleep(0)
            await cancel_repeatedly(task)

    for use in (while_taking, while_releasing):
        asyncio.run(use())
        assert client.get(key) is None


def test_tasks_hold_a_lock_in_turn(shared: Cluster, key: bytes) -> None:
    async def add(client: aio.Client) -> None:
        async with client.lock(key + b"lock", ttl=TTL_S):
            await client.put(key, str(int(await client.get(key) or 0) + 1))

    async def use() -> None:
        async with aio.Client(shared.endpoints, timeout=TIMEOUT_S) as client:
            await asyncio.gather(*(add(client) for _ in range(8)))
            assert await client.get(key) == b"8"

    asyncio.run(use())


def test_a_watch_loses_no_event_to_cancellations(shared: Cluster, key: bytes) -> None:
    async def use() -> None:
        async with aio.Client(shared.endpoints, timeout=TIMEOUT_S) as client, client.watch(key) as watch:
            writes = asyncio.gather(*(client.incr(key) for _ in range(300)))
            seen: list[int] = []
            while len(seen) < 300:
                task = asyncio.create_task(watch.__anext__())
                await asyncio.sleep(0)
                if not task.cancel():
                    seen.append(int(task.result().value))
            assert seen == sorted(await writes)
        assert [event async for event in watch] == []

    asyncio.run(asyncio.wait_for(use(), TIMEOUT_S))
    until(lambda: not any(thread.name == "synod-watch" for thread in threading.enumerate()))


def test_the_iterator_of_a_watch_survives_timeouts(shared: Cluster, key: bytes) -> None:
    async def use() -> None:
        async with aio.Client(shared.endpoints, timeout=TIMEOUT_S) as client:
            events = aiter(client.watch(key, with_state=True))
            first = asyncio.ensure_future(anext(events))
            await asyncio.sleep(0)
            first.cancel()
            await asyncio.wait([first])
            kinds = [] if first.cancelled() else [first.result().kind]
            while synod.EventKind.SYNCED not in kinds:
                kinds.append((await anext(events)).kind)
            assert kinds == [synod.EventKind.RESYNC, synod.EventKind.SYNCED]
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(events), 0.01)
            await client.incr(key)
            assert (await anext(events)).value == b"1"

    asyncio.run(use())


def test_the_iterator_of_a_watch_ends_its_thread(shared: Cluster, key: bytes) -> None:
    def has_ended() -> bool:
        return all(thread.name != "synod-watch" for thread in threading.enumerate())

    async def use() -> None:
        async with aio.Client(shared.endpoints, timeout=TIMEOUT_S) as client:
            async for _ in client.watch(key, with_state=True):
                break
            await asyncio.to_thread(until, has_ended)
            events: Any = aiter(client.watch(key, with_state=True))
            await anext(events)
            await events.aclose()
            await asyncio.to_thread(until, has_ended)
            assert await anext(events, None) is None
            with pytest.raises(synod.InvalidError):
                await anext(aiter(client.watch(cursor=b"damaged")))

    asyncio.run(use())


def test_a_watch_wakes_tasks_on_several_loops(shared: Cluster, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod.aio._watch._TICK_S", 10 * TIMEOUT_S)
    client = aio.Client(shared.endpoints, timeout=TIMEOUT_S)
    watch = asyncio.run(client.watch(key))

    async def count() -> bytes:
        event, _ = await asyncio.wait_for(asyncio.gather(anext(watch), client.incr(key)), TIMEOUT_S)
        return event.value

    assert [asyncio.run(count()) for _ in range(2)] == [b"1", b"2"]
    asyncio.run(client.close())


def test_calls_work_at_exit_without_new_threads(shared: Cluster, key: bytes) -> None:
    """Python 3.12.0 to 3.12.2 start no thread once the main thread has ended."""
    code = f"""
        import asyncio, atexit, threading
        def refuse(_):
            raise RuntimeError("can't create new thread at interpreter shutdown")
        async def use():
            async with synod.aio.Client({shared.endpoints}, timeout={TIMEOUT_S}) as client:
                print(await client.batch(synod.Batch().incr({key!r})), await client.incr({key!r}))
                try:
                    await client.lock({key!r} + b"lock")
                except synod.UnavailableError as error:
                    print(error.message)
        atexit.register(lambda: asyncio.run(use()))
        atexit.register(setattr, threading.Thread, "start", refuse)
    """
    with program(shared.endpoints, code) as process:
        output = process.communicate(timeout=TIMEOUT_S)
    assert output == ("[1] 2\ncan't start the thread synod-lock: the program is exiting\n", "")


def test_a_program_ends_quietly_with_calls_in_flight(relay: Relay, key: bytes) -> None:
    relay.broken["Batch"] = relay.broken["ReadKeys"] = Fault(hangs=True)
    code = f"""
        import asyncio
        async def main():
            client = synod.aio.Client({relay.address!r}, timeout=1800)
            watch = await client.watch({key!r})
            calls = [client.incr({key!r}), client.read_keys({key!r}), watch.poll(1800)]
            await asyncio.wait([asyncio.create_task(call) for call in calls], timeout=0.3)
        asyncio.run(main())
    """
    with program([relay.address], code) as process:
        assert process.communicate(timeout=TIMEOUT_S) == ("", "")
        assert process.returncode == 0


@pytest.mark.slow
def test_2000_tasks_count_through_lost_replies_cancellations_and_a_killed_leader(synod_cluster: Cluster) -> None:
    """Each increment has its own digit, so the sum shows how often each has run."""
    rng = random.Random(1)
    outcomes: Counter[str] = Counter()

    async def count(client: aio.Client, key: str, killed: asyncio.Task[None]) -> None:
        confirmed = []
        for digit in range(8):
            if digit == 6:
                await killed
            task = asyncio.create_task(client.incr(key, 10**digit))
            if rng.random() < 0.25:
                asyncio.get_running_loop().call_later(rng.choice([0, 0.01, 0.1]), task.cancel)
            await asyncio.wait([task])
            confirmed.append(not task.cancelled() and task.result() > 0)
            outcomes["cancelled" if task.cancelled() else "confirmed"] += 1
            await client.incr("total")
        digits = f"{int(await client.get(key) or 0):08}"[::-1]
        assert all(it in ("1" if must else "01") for it, must in zip(digits, confirmed, strict=True)), (
            digits,
            confirmed,
        )

    def kill() -> None:
        until(lambda: outcomes.total() > 2000)
        synod_cluster.kill(synod_cluster.leader())
        synod_cluster.drop_replies(1000)

    async def use() -> None:
        async with aio.Client(synod_cluster.endpoints, timeout=TIMEOUT_S) as client:
            killed = asyncio.create_task(asyncio.to_thread(kill))
            await asyncio.gather(*(count(client, f"counter/{task}", killed) for task in range(2000)))
            assert await client.get("total") == b"16000"

    synod_cluster.drop_replies(1000)
    asyncio.run(use())
    assert outcomes["cancelled"] > 0
    assert "replies" not in synod_cluster.kvctl("fault", "list")
