"""Paused and killed nodes, killed gateways, moving shards, and mirrors."""

import itertools
import json
import random
import subprocess
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from history import Call, Outcome, check
from mirrors import KVMIRROR, Mirror, start_mirror
from resp import Error, Refusal
from servers import PATIENT, start_gateway
from support import until

pytestmark = pytest.mark.slow

TRYAGAIN, UNKNOWN = Refusal("TRYAGAIN"), Refusal("UNKNOWN")
SCRIPT = """local replies = {}
    for index, command in ipairs(cjson.decode(ARGV[1])) do replies[index] = redis.call(unpack(command)) end
    return replies"""


def connect_and_write(gateway):
    """With short timeouts, a slow machine needs several attempts."""
    clients = []

    def attempt():
        clients[:] = [gateway.connect()]
        return clients[0]("SET ready 1") == "OK"

    until(attempt)
    return clients[0]


def test_no_command_overtakes_a_write_whose_outcome_is_unknown(start_cluster, stack):
    cluster = start_cluster("--groups", "1", "--shards", "4")
    gateway = stack.enter_context(start_gateway(cluster.endpoints, reply_timeout="500ms"))
    writer, other = connect_and_write(gateway), connect_and_write(gateway)
    cluster.pause(1, 2)
    # PING ends a job, so the writes don't share a commit.
    assert writer.pipeline("INCR a", "PING", "SET b 1") == [UNKNOWN, "PONG", TRYAGAIN]
    assert [writer("SET a 7"), writer.multi("SET b 1"), writer("FLUSHDB")] == [TRYAGAIN] * 3
    assert other.pipeline("APPEND b 1", "PING", "SET c 1") == [TRYAGAIN, "PONG", TRYAGAIN]
    assert other("GET a") == TRYAGAIN and gateway.page("/readyz")
    cluster.resume(1, 2)

    def is_settled():
        reply = writer("MGET a b c ready")
        assert reply in (TRYAGAIN, [b"1", None, None, b"1"])
        return reply != TRYAGAIN

    until(is_settled)


def test_a_connection_ends_if_an_outcome_stays_unknown(start, shared, stack):
    client = connect_and_write(start(reply_timeout="500ms", timeout="2s"))
    shared.pause(1)
    stack.callback(shared.resume, 1)
    assert client("INCR a") == UNKNOWN
    with pytest.raises(ConnectionError):
        until(lambda: client("GET a") != TRYAGAIN)


def test_a_script_that_loops_over_round_trips_frees_its_thread_and_keys(start):
    client = connect_and_write(start(reply_timeout="1s", script_time="1h", script_threads=1))
    assert isinstance(client("EVAL", "redis.call('incr', 'a') while true do redis.call('dbsize') end", 1, "a"), Error)
    until(lambda: client("EVAL", "return redis.call('exists', 'a')", 1, "a") == 0)


def test_a_failover_closes_the_connections():
    with start_mirror() as mirror, start_gateway(mirror.source + mirror.target) as gateway:
        reader, watcher = gateway.connect(), gateway.connect()
        assert (reader("GET a"), watcher("WATCH a")) == (None, "OK")
        mirror.fail_over()
        assert reader("GET a") == TRYAGAIN and reader.ends()
        with pytest.raises(ConnectionError):
            watcher.multi("INCR a")
        assert gateway.connect()("INCR a") == 1


def test_histories_are_strictly_serializable_during_faults(start_cluster, stack, tmp_path):
    source, target = start_cluster("--shards", "4"), start_cluster("--shards", "4", "--nodes", "1")
    mirror = Mirror(tmp_path / "mirror.toml", source.endpoints, target.endpoints)
    mirror.file.write_text(f"timeout = '1m'\nsource.endpoints = {mirror.source}\ntarget.endpoints = {mirror.target}\n")
    stack.callback(stack.enter_context(subprocess.Popen([KVMIRROR, "run", mirror.file])).kill)
    until(mirror.has_copy)

    def start(index):
        """The first gateway ensures progress, and the second gives up during each fault."""
        timeout = (PATIENT, "300ms")[index]
        return stack.enter_context(start_gateway(mirror.source + mirror.target, reply_timeout=timeout))

    with closing(Load([start(0), start(1)])) as load:
        for cluster, group, successor in [(source, 1, "target"), (target, 2, "source"), (source, 2, "target")]:
            load.advance()
            leader = cluster.leader(group)
            cluster.kill(leader)
            if cluster is source:
                load.advance()
            cluster.restart(leader)
            for index, (shard, owner) in enumerate([(0, group), (3, 3 - group)]):
                load.advance()
                load.replace(index, start(index))
                # One of the two is a real move, wherever the shard was.
                for to in (3 - owner, owner):
                    cluster.kvctl("shard", "move", str(shard), "--to", f"g{to}", "--wait")
            mirror.switch_over(successor)
        load.advance()
    load.read_all()
    print(Counter(call.outcome.name for call in load.calls))
    check(load.calls)


class Load:
    """Two clients for each gateway send random pipelines, and record their history."""

    def __init__(self, gateways):
        self.gateways = gateways
        self.calls = []
        self.acknowledged = []
        self.connections = []
        # It supplies moments and unique values.
        self.clock = itertools.count(1)
        self.connecting = threading.Lock()
        self.done = threading.Event()
        self.pool = ThreadPoolExecutor(4)
        self.workers = [self.pool.submit(self.work, number) for number in range(4)]

    def advance(self):
        goal = len(self.acknowledged) + 60
        until(lambda: len(self.acknowledged) >= goal or any(worker.done() for worker in self.workers))

    def replace(self, index, gateway):
        with self.connecting:
            assert self.gateways[index].process.poll() is None, "the gateway has crashed"
            self.gateways[index].process.kill()
            self.gateways[index] = gateway

    def close(self):
        self.done.set()
        self.pool.shutdown()
        for worker in self.workers:
            worker.result()

    def read_all(self):
        keys = sorted({key for call in self.calls for _, key, _ in call.steps})
        call = Call(0, [("GET", key, None) for key in keys])
        self.exchange(self.gateways[0].connect(), [(call, [("MGET", *keys)])])
        assert call.outcome is Outcome.DONE

    def work(self, number):
        rng = random.Random(number)
        while not self.done.is_set():
            with self.connecting:
                client, connection = self.gateways[number % 2].connect(), next(self.clock)
            self.connections.append(connection)
            with closing(client), suppress(ConnectionError):
                while not self.done.wait(0.02):
                    self.exchange(client, [self.draw(rng, connection) for _ in range(rng.choice([1, 1, 4]))])

    def draw(self, rng, connection):
        """Returns a call and its commands."""
        lists, counters = [f"list{n}" for n in range(6)], [f"counter{n}" for n in range(3)]
        form = rng.choice(["mset", "mget", "single", "direct multi", "multi", "script"])
        if form == "mset":
            steps = [("SET", key, b"%d" % next(self.clock)) for key in registers(connection)]
            return Call(connection, steps), [("MSET", *(word for step in steps for word in step[1:]))]
        if form == "mget":
            keys = registers(rng.choice(self.connections[-4:])) + rng.sample(lists + counters, 2)
            return Call(connection, [("GET", key, None) for key in keys]), [("MGET", *keys)]
        keys = rng.choices(counters if form == "direct multi" else lists + counters, k=1 if form == "single" else 3)
        steps = []
        for key in keys:
            write = ("APPEND", key, b"#%d\n" % next(self.clock)) if key in lists else ("INCR", key, None)
            steps.append(rng.choice([write, ("GET", key, None)]))
        commands = [(verb, key, value.decode()) if value else (verb, key) for verb, key, value in steps]
        if form == "script":
            # The other keys are undeclared.
            commands = [("EVAL", SCRIPT, 1, keys[0], json.dumps(commands))]
        elif form != "single":
            commands = ["MULTI", *commands, "EXEC"]
        # PING divides a pipeline into several commits.
        return Call(connection, steps), ["PING"] * rng.randrange(2) + commands

    def exchange(self, client, requests):
        for call, _ in requests:
            call.start = next(self.clock)
            self.calls.append(call)
        client.send(*(command for _, commands in requests for command in commands))
        for call, commands in requests:
            *_, reply = [client.read() for _ in commands]
            call.end = next(self.clock)
            if reply == TRYAGAIN:
                call.outcome = Outcome.REFUSED
            elif reply != UNKNOWN:
                assert not isinstance(reply, Error), reply
                call.replies = reply if isinstance(reply, list) else [reply] * len(call.steps)
                call.outcome = Outcome.DONE
                self.acknowledged.append(call)


def registers(connection):
    return [f"register{connection}-{number}" for number in range(3)]
