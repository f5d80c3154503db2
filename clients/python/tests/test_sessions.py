"""Sessions that concurrent writes share, and the acknowledgement of their replies."""

import asyncio
import http.client
import json
import random
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from grpc import StatusCode
from support import TIMEOUT_S, Fault, Relay, program, until

import synod
from synod import Batch, Client, Txn, _sessions, aio
from synod._clock import now
from synod.generated import synod_pb2 as pb
from synod.testing import Cluster

# Maximum number of sessions that count as a few.
FEW = 4
LARGE = bytes(100_000)
FULL_WINDOW = Fault(StatusCode.RESOURCE_EXHAUSTED, "BUSY")


@pytest.fixture(autouse=True)
def patient_new_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("synod._calls.ATTEMPT_S", TIMEOUT_S)
    monkeypatch.setattr("synod._acknowledgements.TIMEOUT_S", TIMEOUT_S)
    _sessions.forget_all()


@pytest.fixture
def stamps(monkeypatch: pytest.MonkeyPatch) -> set[bytes]:
    """The sessions of all writes."""
    seen = set()
    stamp = _sessions.Ticket.stamp

    def record(ticket: _sessions.Ticket, session: pb.Session) -> None:
        stamp(ticket, session)
        seen.add(session.client)

    monkeypatch.setattr(_sessions.Ticket, "stamp", record)
    return seen


@pytest.fixture(scope="module")
def measured() -> Iterator[Cluster]:
    """A cluster whose size only these tests change."""
    with tempfile.TemporaryDirectory() as directory, Cluster(directory, "--nodes", "1", "--shards", "8") as cluster:
        yield cluster


def read_state_bytes(cluster: Cluster) -> float:
    node = http.client.HTTPConnection(json.loads((cluster.directory / "demo.json").read_text())["nodes"][0]["http"])
    node.request("GET", "/metrics")
    lines = node.getresponse().read().decode().splitlines()
    node.close()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("synod_state_bytes"))


def pop(key: bytes) -> Txn:
    return Txn().get(key).delete(key)


@pytest.mark.parametrize(
    "call",
    [
        pytest.param(lambda client, key: client.incr(key), id="incr"),
        pytest.param(lambda client, key: client.txn(pop(key)), id="txn"),
        pytest.param(lambda client, key: client.batch(Batch().incr(key).get(key)), id="batch"),
        pytest.param(lambda client, key: client.lock(key, ttl=3600), id="lock"),
    ],
)
def test_many_tasks_need_few_sessions(
    shared: Cluster, key: bytes, stamps: set[bytes], call: Callable[[aio.Client, bytes], Awaitable[object]]
) -> None:
    async def use() -> None:
        async with aio.Client(shared.endpoints, timeout=TIMEOUT_S) as client:
            await asyncio.gather(*(call(client, key + b"%d" % task) for task in range(40)))

    asyncio.run(use())
    assert 0 < len(stamps) <= FEW


def test_threads_with_their_own_clients_share_a_session(shared: Cluster, key: bytes, stamps: set[bytes]) -> None:
    def count(_: int) -> int:
        with Client(shared.endpoints, timeout=TIMEOUT_S) as client:
            return client.incr(key)

    count(0)
    with ThreadPoolExecutor(16) as pool:
        assert sorted(pool.map(count, range(48))) == list(range(2, 50))
    assert len(stamps) == 1


def test_greenlets_share_a_session(relay: Relay, key: bytes) -> None:
    code = f"""
        import gevent
        synod._calls._GATHERED_CALLS_MIN = 1000
        gevent.joinall([gevent.spawn(client.incr, {key!r}) for _ in range(20)], raise_error=True)
    """
    with program([relay.address], code, before_import="from gevent import monkey; monkey.patch_all()") as process:
        assert process.wait(TIMEOUT_S) == 0
    assert len(relay.sessions()) == 1


def test_no_write_acknowledges_an_open_one_or_exceeds_the_window() -> None:
    rng = random.Random(1)
    open_tickets: list[_sessions.Ticket] = []
    used: set[tuple[object, int]] = set()
    for _ in range(3000):
        ticket = _sessions.writes.open(rng.choice([1, 1, 1, 30]), may_be_large=rng.random() < 0.2)
        open_tickets.append(ticket)
        numbers = {(ticket.session, sequence) for sequence in ticket.sequences}
        assert used.isdisjoint(numbers)
        used |= numbers
        lowest = min(it.sequences[0] for it in open_tickets if it.session is ticket.session)
        assert ticket.ack_through == lowest - 1
        assert ticket.sequences[-1] - ticket.ack_through <= 1024
        if len(open_tickets) > 50:
            # The first write is stuck.
            open_tickets.pop(rng.randrange(1, len(open_tickets))).close()
    assert len({session for session, _ in used}) < 20


def test_racing_threads_get_distinct_numbers_and_leave_none_open() -> None:
    def write(count: int) -> list[tuple[object, int]]:
        numbers: list[tuple[object, int]] = []
        for _ in range(1000):
            ticket = _sessions.writes.open(count)
            numbers += [(ticket.session, sequence) for sequence in ticket.sequences]
            assert ticket.session.ack_through < ticket.sequences[0]
            ticket.close()
        return numbers

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(8) as pool:
            used = [number for numbers in pool.map(write, range(1, 9)) for number in numbers]
    finally:
        sys.setswitchinterval(interval)
    assert len(set(used)) == len(used)
    assert not any(session.load for session in _sessions.writes.sessions)


def test_a_late_retry_counts_once_after_more_writes_than_a_window(
    relay: Relay, client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    batch = Batch()
    for _ in range(500):
        batch.incr(key)

    def write_much(*_: object) -> float:
        monkeypatch.undo()
        for _round in range(3):
            client.batch(batch)
        return 0

    relay.faults.append(Fault(executes=True))
    monkeypatch.setattr("synod._retries.Retries.choose_pause", write_much)
    with Client(relay.address, timeout=TIMEOUT_S) as late:
        assert late.incr(key) == 1
    assert client.get(key) == b"1501"


def test_a_write_that_was_given_up_cannot_follow_the_next_one(relay: Relay, client: Client, key: bytes) -> None:
    relay.faults.append(Fault(StatusCode.INVALID_ARGUMENT))
    with Client(relay.address, timeout=TIMEOUT_S) as relayed, pytest.raises(synod.InvalidError):
        relayed.incr(key)
    client.txn(pop(key))
    send: Any = relay.channel.unary_unary("/synod.v1.Kv/Incr")
    with pytest.raises(Exception, match="acknowledged"):
        send(relay.writes[0])


def test_a_forked_child_has_its_own_sessions(dead_address: str) -> None:
    code = """
        def find_id():
            stamp = synod.generated.synod_pb2.Session()
            synod._sessions.writes.open(1).stamp(stamp)
            return stamp.client
        parent = find_id()
        if not os.fork():
            print(find_id() != parent)
            os._exit(0)
        os.wait()
    """
    with program([dead_address], code) as process:
        assert process.communicate(timeout=TIMEOUT_S)[0] == "True\n"


@pytest.mark.parametrize("has_slept", [False, True], ids=["only the time of day has advanced", "all clocks have"])
def test_copies_of_a_memory_image_have_their_own_sessions(has_slept: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.urandom", bytes)
    pool = _sessions.Pool(spread=1)
    before = pool.open(1)
    before.close()
    time_of_day = time.time
    monkeypatch.setattr("time.time", lambda: time_of_day() + 3600)
    monkeypatch.setattr("synod._sessions.now", lambda: now() + 3600 * has_slept)
    assert pool.open(1).session.client != before.session.client


def test_a_process_leaves_a_session_that_a_copy_uses(relay: Relay, key: bytes) -> None:
    relay.faults.append(Fault(StatusCode.INVALID_ARGUMENT, "SEQUENCE_REUSED"))
    with Client(relay.address, timeout=TIMEOUT_S) as client:
        with pytest.raises(synod.InvalidError):
            client.incr(key)
        assert client.incr(key) == 1
    assert len(relay.sessions()) == 2


@pytest.mark.parametrize("consumer", ["blocking", "threads", "asyncio"])
def test_consumed_jobs_free_their_memory(measured: Cluster, key: bytes, consumer: str) -> None:
    jobs = [key + b"%d" % number for number in range(24)]

    async def consume() -> None:
        client = aio.Client(measured.endpoints, timeout=TIMEOUT_S)
        await asyncio.gather(*(client.txn(pop(job)) for job in jobs))

    with Client(measured.endpoints, timeout=TIMEOUT_S) as client:
        for job in jobs:
            client.put(job, LARGE)
        until(lambda: read_state_bytes(measured) > len(jobs) * len(LARGE))
        if consumer == "asyncio":
            asyncio.run(consume())
        else:
            with ThreadPoolExecutor(12 if consumer == "threads" else 1) as pool:
                list(pool.map(lambda job: Client(measured.endpoints, timeout=TIMEOUT_S).txn(pop(job)), jobs))
        until(lambda: read_state_bytes(measured) < len(LARGE))


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_close_acknowledges_smaller_replies(measured: Cluster, key: bytes, kind: str) -> None:
    jobs = [key + b"%d" % number for number in range(40)]
    # No reply is large, but the last ones of all shards together are.
    value = bytes(12_000)

    async def consume() -> None:
        async with aio.Client(measured.endpoints, timeout=TIMEOUT_S) as client:
            await asyncio.gather(*(client.txn(pop(job)) for job in jobs))

    with Client(measured.endpoints, timeout=TIMEOUT_S) as client:
        for job in jobs:
            client.put(job, value)
        until(lambda: read_state_bytes(measured) > len(jobs) * len(value))
        if kind == "asyncio":
            asyncio.run(consume())
        else:
            for job in jobs:
                client.txn(pop(job))
    until(lambda: read_state_bytes(measured) < 5 * len(value))


def test_small_and_unstored_replies_cost_no_call(relay: Relay, client: Client, key: bytes) -> None:
    client.put(key, LARGE)
    with Client(relay.address, timeout=TIMEOUT_S) as relayed:
        relayed.mget(key)
        relayed.txn(pop(key + b"absent"))
    assert len(relay.writes) == 2


def test_a_failed_acknowledgement_fails_no_call_and_is_repeated_at_close(
    relay: Relay, client: Client, key: bytes
) -> None:
    client.put(key, LARGE)
    relay.broken["Batch"] = Fault()
    with Client(relay.address, timeout=TIMEOUT_S) as relayed:
        assert relayed.txn(Txn().when_present(key + b"home").otherwise().get(key).delete(key)).results[1]
        relay.broken.clear()
    request, *acknowledgements = relay.writes
    assert len(acknowledgements) == 2
    [operation] = pb.BatchRequest.FromString(acknowledgements[1]).operations
    assert operation.txn.compares[0].key == key + b"home"
    assert operation.txn.session.ack_through >= pb.TxnRequest.FromString(request).session.sequence


@pytest.mark.slow
def test_large_replies_behind_a_stuck_transaction_stop_no_other(
    measured: Cluster, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod._sessions._SPREAD", 1)
    stuck = _sessions.writes.open(1, may_be_large=True)

    async def use() -> None:
        async with aio.Client(measured.endpoints, timeout=TIMEOUT_S) as client:
            await client.put(key, bytes(2 << 20))

            async def count() -> object:
                return (await client.txn(Txn().get(key).incr(key + b"count"))).results[1]

            assert set(await asyncio.gather(*(count() for _ in range(12)))) == set(range(1, 13))
            stuck.close()
            await client.delete(key)

    asyncio.run(use())
    until(lambda: read_state_bytes(measured) < len(LARGE))


@pytest.mark.parametrize(
    ("faults", "sessions"),
    [
        pytest.param([FULL_WINDOW], 2, id="refused by its shard"),
        pytest.param([Fault(executes=True), FULL_WINDOW], 1, id="perhaps executed"),
        pytest.param([Fault(code="BUSY")], 1, id="refused by a node"),
    ],
)
def test_only_a_transaction_that_never_ran_leaves_a_full_session(
    relay: Relay, key: bytes, faults: list[Fault], sessions: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_sessions.Ticket, "may_be_crowded_out", lambda _: True)
    relay.faults.extend(faults)
    with Client(relay.address, timeout=TIMEOUT_S) as client:
        assert client.txn(Txn().get(key).incr(key)).results == [None, 1]
    assert len({pb.TxnRequest.FromString(write).session.client for write in relay.writes}) == sessions
