"""Tests both clients with `tests/fixtures/situations.txt`, the table that also tests the Rust client."""

import asyncio
import json
import os
import signal
import tempfile
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack
from typing import Any

import bridge
import pytest
from mirrors import start_mirror
from support import PACKAGE, TIMEOUT_S, next_event, program, until

import synod
from synod import Client
from synod.testing import Cluster

LINES = (PACKAGE / "../../tests/fixtures/situations.txt").read_text().splitlines()
ROWS = [[cell.strip() for cell in line.split("|")] for line in LINES if line and not line.startswith("#")]
# No lock needs a renewal during a test.
TTL_S = 3600
# Timeout of the clients. No action may take as long.
LONG_S = 1800
# An action that hasn't ended after this time counts as waiting.
PATIENCE_S = 0.5
# Number of increments of an action that counts.
COUNT = 8


def describe(call: Callable[[], object]) -> str:
    """Returns the reaction to a call, which returns `False` if it finds the lock lost."""
    try:
        return "finds the lock lost" if call() is False else "succeeds"
    except synod.LockLostError:
        return "finds the lock lost"
    except synod.LockHeldError:
        return "finds the lock held"
    except synod.Error as error:
        return f"fails with {error.code}, {error.outcome.value}"


def with_short_timeout(endpoints: list[str], expected: str, call: Callable[[Client], object]) -> str:
    """Makes a call with a new client. On a slow machine, it takes a longer timeout to get the expected error."""
    for timeout in (0.3, 3, 30):
        with Client(endpoints, timeout=timeout) as client:
            reaction = describe(lambda: call(client))
        if reaction == "succeeds" or expected in reaction:
            break
    return reaction


class User:
    """The client of one row."""

    def __init__(self, world: "World", row: int) -> None:
        self.endpoints = endpoints = world.endpoints
        prefix = f"shop/{world.tag}{row}"
        self.key, self.new, self.stuck = f"{prefix}/key", f"{prefix}/new", f"{world.stuck_tag}{row}"
        self.client = Client(endpoints, timeout=LONG_S)
        self.client.put(self.key, "1")
        self.watch = self.client.watch(self.key, exact=True)
        self.lock = self.client.lock(f"{prefix}/held", ttl=TTL_S, wait=0)

    def react(self, action: str, expected: str) -> str:
        if action == "put with a short timeout":
            return with_short_timeout(self.endpoints, expected, lambda client: client.put(self.new, ""))
        return describe(lambda: self.act(action))

    def act(self, action: str) -> bool:
        client, lock = self.client, self.lock
        match action:
            case "get":
                assert client.get(self.key) == b"1"
            case "put":
                client.put(self.new, "")
            case "put with a new client":
                with Client(self.endpoints, timeout=TIMEOUT_S) as new:
                    new.put(self.new, "")
            case "increment":
                assert client.incr(self.key) == 2
            case "put in that group":
                client.put(self.stuck, "")
            case "count beside stuck calls":
                self.count_beside_stuck_calls()
            case "count after interrupted calls" if Client is not synod.Client:
                asyncio.run(self.count_after_cancelled_calls())
            case "count after interrupted calls":
                self.count_after_interrupted_calls()
            case "watch":
                client.watch(self.new, exact=True)
            case "await an expiry":
                client.expire(self.key, 0.001)
                assert next_event(self.watch).kind is synod.EventKind.EXPIRED
            case "lock":
                client.lock(self.new, ttl=TTL_S)
            case "try a free lock":
                client.lock(self.new, ttl=TTL_S, wait=0)
            case "try a held lock":
                client.lock(lock.name, ttl=TTL_S, wait=0)
            case "write under the lock":
                assert client.txn(lock.guard().put(self.key, "2"))
            case "release":
                was_held = lock.release()
                if lock.error:
                    raise lock.error
                return was_held
            case "await the loss of the lock":
                assert lock.wait_lost(TIMEOUT_S)
            case "await the loss of a removed lock":
                client.expire(lock.name, 0.001)
                assert lock.wait_lost(TIMEOUT_S)
            case _:
                raise AssertionError(f"unknown action: {action}")
        return True

    def count_beside_stuck_calls(self) -> None:
        with ThreadPoolExecutor() as pool, self.client as client:
            stuck: list[Future[Any]] = [
                pool.submit(client.incr, self.stuck),
                pool.submit(client.mget, self.new, self.stuck),
            ]
            for count in range(1, COUNT + 1):
                assert not wait(stuck, PATIENCE_S).done
                assert client.incr(self.key) == 1 + count

    async def count_after_cancelled_calls(self) -> None:
        async with synod.aio.Client(self.endpoints, timeout=LONG_S) as client:
            for count in range(1, COUNT + 1):
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(client.incr(self.stuck), count / 1000)
                assert await client.incr(self.key) == 1 + count

    def count_after_interrupted_calls(self) -> None:
        code = f"""
            import concurrent.futures, contextlib
            signal.signal(signal.SIGALRM, signal.default_int_handler)
            for count in range(1, {COUNT} + 1):
                with contextlib.suppress(KeyboardInterrupt):
                    signal.setitimer(signal.ITIMER_REAL, count / 1000)
                    client.batch(synod.Batch().incr({self.stuck!r}))
                print(concurrent.futures.ThreadPoolExecutor().submit(client.incr, {self.key!r}).result())
        """
        with program(self.endpoints, code) as process:
            assert process.communicate(timeout=TIMEOUT_S)[0].split() == [str(2 + count) for count in range(COUNT)]


class World:
    """The clusters of one situation."""

    def __init__(self, situation: str, stack: ExitStack, *, separate: bool) -> None:
        # The nodes without which group 2 has no majority.
        self.majority = (4, 5) if separate else (3,)
        if separate:
            # Two groups have three nodes each. The clients know only the seventh node, which has no replica.
            layout = ("--nodes", "7", "--replicas", "3", "--shards", "4")
            self.cluster = stack.enter_context(Cluster(stack.enter_context(tempfile.TemporaryDirectory()), *layout))
            self.endpoints = self.cluster.endpoints[6:]
        elif situation.startswith("the mirror"):
            self.mirror = stack.enter_context(start_mirror())
            self.endpoints = self.mirror.source + self.mirror.target
        else:
            size = (
                "--nodes",
                "3" if situation.startswith(("a node", "a group")) else "1",
                "--groups",
                "1",
                "--shards",
                "4",
            )
            self.cluster = stack.enter_context(Cluster(stack.enter_context(tempfile.TemporaryDirectory()), *size))
            self.endpoints = self.cluster.endpoints
        # Hash tags for the keys of the users, and for those of the group without a majority.
        self.tag = self.stuck_tag = ""
        if situation == "a group has no majority":
            if not separate:
                self.kvctl("group join g2 n3 --wait")
            places = json.loads(self.cluster.kvctl("-o", "json", "locate", *(f"{{{n}}}" for n in range(32))))["keys"]
            tags = {place["group"]: place["key"] for place in places}
            self.tag, self.stuck_tag = tags[1], tags[2]
        elif situation == "the tenant is throttled" and separate:
            # Each group counts its own debt.
            self.tag = "{0}"

    def begin(self, situation: str, users: list[User]) -> None:
        match situation:
            case "a node rejects the client":
                self.kvctl("node drain n1 --wait")
                self.restrict_first_node("admin", "NOT_AUTHENTICATED")
            case "all nodes reject the client":
                self.restrict_first_node("admin", "NOT_AUTHENTICATED")
            case "the user has no role":
                self.restrict_first_node("anonymous", "NOT_ALLOWED")
            case "a node is down" | "all nodes are down":
                self.cluster.kill(1)
            case "a node is cut off":
                self.kvctl("fault isolate n1")
            case "a group has no majority":
                for node in self.majority:
                    self.cluster.pause(node)
            case "the tenant is full":
                self.kvctl("tenant set shop --prefix shop/ --keys 0")
            case "the tenant is throttled":
                self.throttle()
            case "the mirror has switched over":
                self.mirror.switch_over("target")
            case "the mirror has failed over":
                self.mirror.fail_over()
            case "the lock is overwritten":
                for user in users:
                    self.kvctl(f"put {user.lock.name.decode()} other")
            case _:
                raise AssertionError(f"unknown situation: {situation}")

    def end(self, situation: str) -> None:
        match situation:
            case "all nodes are down":
                self.cluster.restart(1)
            case "a group has no majority":
                for node in self.majority:
                    self.cluster.resume(node)
            case "the tenant is full" | "the tenant is throttled":
                self.kvctl("tenant remove shop")
            case _:
                raise AssertionError(f"unknown end of the situation: {situation}")

    def kvctl(self, line: str) -> None:
        self.cluster.kvctl(*line.split())

    def restrict_first_node(self, user: str, code: str) -> None:
        """Gives node 1 an access file with one user, who has no role. Waits until a read there fails with `code`."""
        directory = self.cluster.directory
        (directory / "access.toml").write_text(f"[users.{user}]\nroles = []\n")
        with (directory / "n1/node.toml").open("a") as config:
            config.write(f"[auth]\nfile = '{directory}/access.toml'\n")
        os.kill(json.loads((directory / "demo.json").read_text())["nodes"][0]["pid"], signal.SIGHUP)
        await_error(code, self.endpoints[:1], lambda client: client.get("key"))

    def throttle(self) -> None:
        """Leaves the tenant a debt of several minutes for reads and for writes."""
        key = f"shop/{self.tag}large"
        large = bytes(2 << 20)
        with Client(self.endpoints, timeout=TIMEOUT_S) as client:
            client.put(key, large)
        self.kvctl("tenant set shop --prefix shop/ --read-rate 1 --write-rate 1")
        await_error("THROTTLED", self.endpoints, lambda client: client.put(key, large))
        # A small read may be repaid within two seconds, so an earlier refusal doesn't show that the large one has run.
        with Client(self.endpoints, timeout=3) as client:
            until(lambda: "THROTTLED" in describe(lambda: client.get(key)))


def await_error(code: str, endpoints: list[str], call: Callable[[Client], object]) -> None:
    until(lambda: code in with_short_timeout(endpoints, code, call))


@pytest.mark.slow
@pytest.mark.parametrize("situation", dict.fromkeys(row[0] for row in ROWS))
@pytest.mark.parametrize("connect", [Client, bridge.connect], ids=["blocking", "asyncio"])
def test_the_client_reacts_as_the_table_says(situation: str, connect: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(globals(), "Client", connect)
    check(situation, separate=False)


@pytest.mark.slow
@pytest.mark.parametrize(
    "situation",
    dict.fromkeys(row[0] for row in ROWS if row[0].startswith(("a node is", "a group", "the tenant", "the lock"))),
)
def test_the_table_holds_on_separate_groups(situation: str) -> None:
    check(situation, separate=True)


def check(situation: str, *, separate: bool) -> None:
    rows = [row for row in ROWS if row[0] == situation]
    with ThreadPoolExecutor(len(rows)) as pool, ExitStack() as stack:
        world = World(situation, stack, separate=separate)
        users = [User(world, row) for row in range(len(rows))]
        for user in users:
            stack.enter_context(user.client)
        world.begin(situation, users)
        waiting = []
        for user, (_, action, expected) in zip(users, rows, strict=True):
            future = pool.submit(user.react, action, expected)
            if expected == "waits":
                assert not wait([future], PATIENCE_S).done, f"{action}: {future.result()}"
                waiting.append((action, future))
            else:
                reaction = future.result(TIMEOUT_S)
                assert expected in (reaction, reaction.partition(",")[0]), action
        if waiting:
            world.end(situation)
        for action, future in waiting:
            assert future.result(TIMEOUT_S) == "succeeds", action
