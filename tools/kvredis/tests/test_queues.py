"""Unchanged job queues run while leaders and gateways are killed, and a majority pauses. `pytest -s` shows the counts.

A job is acknowledged when the library's call to submit it returns. It is lost if no worker executes it, even if the
server still stores it. A job may run twice.

JOBS overrides the number of jobs. With VALKEY=1, Valkey with a replica gets the same load. The libraries that use
consumer groups run only with STREAMS=1, because they need PHP and would lengthen CI.
"""

import os
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from servers import HOST, reserve_port, start_gateway, start_valkey
from support import TIMEOUT_S, until

pytestmark = pytest.mark.slow

PROGRAMS = Path(__file__).with_name("queues")
# Maximum time without progress. RQ needs up to 90 seconds to retry an abandoned job.
STALL_S = TIMEOUT_S + 90
# Celery prefers the developer's variables, which may name a real broker, to its arguments.
ENV = {name: value for name, value in os.environ.items() if not name.startswith("CELERY_")}


@dataclass
class Library:
    command: tuple
    # The keys that exist while a job is unfinished.
    pending: tuple = ()
    gateway_flags: tuple = ()
    # A worker that loses its connection during maintenance leaves these keys, with any server. They suspend all
    # retries for up to 15 minutes, so the test deletes them after the last fault.
    locks: tuple = ()
    # The key of a stream with one consumer group. It still exists when all jobs are finished.
    stream: str | None = None
    # Number of jobs. The default keeps CI short.
    jobs: int = 600


LIBRARIES = {
    "celery": Library((sys.executable, PROGRAMS / "celery_jobs.py"), ("celery", "unacked"), ("--redeliver",)),
    "rq": Library(
        (sys.executable, PROGRAMS / "rq_jobs.py"),
        ("rq:queue:jobs", "rq:queue:jobs:intermediate", "rq:wip:jobs"),
        locks=("rq:clean_registries:jobs", "rq:clean_started_registry:jobs"),
    ),
    "bullmq": Library(("node", PROGRAMS / "bullmq_jobs.cjs"), ("bull:jobs:wait", "bull:jobs:active")),
    "taskiq": Library((sys.executable, PROGRAMS / "taskiq_jobs.py"), stream="jobs", jobs=5000),
    "symfony": Library(("php", PROGRAMS / "symfony_jobs.php"), stream="jobs", jobs=5000),
}
needs_streams = pytest.mark.skipif(os.environ.get("STREAMS") != "1", reason="needs STREAMS=1")
each_library = pytest.mark.parametrize(
    "library",
    [pytest.param(each, id=name, marks=needs_streams if each.stream else ()) for name, each in LIBRARIES.items()],
)


@each_library
def test_no_acknowledged_job_is_lost(library, start_cluster, stack, tmp_path):
    synod = Synod(stack, start_cluster("--groups", "1", "--shards", "4"), *library.gateway_flags, root="{jobs}")
    with closing(Load(library, synod, tmp_path)) as load:
        load.run([synod.kill_leader, synod.kill_gateway] * 2 + [synod.pause_majority])
        print(synod.totals())
        assert not load.lost()
        assert load.is_drained()
    if library.stream:
        check_deliveries(load)


def check_deliveries(load):
    """An entry reaches a second consumer only if that consumer has claimed it."""
    delivered = load.read("delivered")
    claimed = load.read("claimed")
    print(f"{len(delivered)} deliveries, {len(claimed)} claims")
    assert claimed, "no consumer claimed the job of the crashed worker"
    assert len(delivered + claimed + load.read("reread")) >= len(load.read("executed")), "records are missing"
    assert not repeated_entries(delivered)
    unclaimed = set(load.read("reread")) - set(claimed)
    assert not repeated_entries(unclaimed.union(delivered))


def repeated_entries(records):
    counts = Counter(record.partition("/")[0] for record in records)
    return [entry for entry, count in counts.items() if count > 1]


@each_library
@pytest.mark.skipif(os.environ.get("VALKEY") != "1", reason="a measurement that needs VALKEY=1")
def test_the_losses_of_valkey_are_reported(library, stack, tmp_path):
    valkey = Valkey(stack)
    with closing(Load(library, valkey, tmp_path)) as load:
        load.run([valkey.kill_primary] * 5)


class Synod:
    """A cluster, and two gateways with the default timeouts. A fault calls `load.begin_batch` just before its kill."""

    def __init__(self, stack, cluster, *flags, **options):
        self.cluster = cluster
        self.start = lambda port: stack.enter_context(
            start_gateway(
                cluster.endpoints, *flags, listen=f"{HOST}:{port}", reply_timeout=None, timeout="5s", **options
            )
        )
        self.gateways = [self.start(0), self.start(0)]
        self.ports = [gateway.port for gateway in self.gateways]
        self.past_counts = Counter()

    def call(self, *command):
        with closing(self.gateways[0].connect()) as client:
            return client(*command)

    def kill_leader(self, load):
        load.begin_batch()
        leader = self.cluster.leader()
        self.cluster.kill(leader)
        load.end_batch()
        self.cluster.restart(leader)

    def pause_majority(self, load):
        """The pause outlasts the 5 s after which redis-py resends."""
        load.begin_batch()
        self.cluster.pause(1, 2)
        time.sleep(7)
        self.cluster.resume(1, 2)
        load.end_batch()

    def kill_gateway(self, load):
        """The gateways take turns."""
        load.begin_batch()
        gateway = self.gateways.pop(0)
        self.past_counts += read_counts(gateway)
        gateway.process.kill()
        gateway.process.wait()
        self.gateways.append(self.start(gateway.port))
        load.end_batch()

    def totals(self):
        return dict(sum(map(read_counts, self.gateways), self.past_counts))


def read_counts(gateway):
    names = tuple(f"kvredis_{name}_total" for name in ("rounds", "conflicts", "redelivered", "errors"))
    samples = (line.rsplit(" ", 1) for line in gateway.page("/metrics").splitlines() if line.startswith(names))
    return Counter({name: int(value) for name, value in samples})


class Valkey:
    """A primary with an asynchronous replica, which takes over its port."""

    def __init__(self, stack):
        self.port = stack.enter_context(reserve_port())
        self.ports = [self.port] * 2
        self.start = lambda *flags: stack.enter_context(start_valkey("--repl-diskless-sync-delay", "0", *flags))
        self.primary = self.start("--port", str(self.port))

    def call(self, *command):
        return self.primary(*command)

    def kill_primary(self, load):
        replica = self.start("--replicaof", HOST, str(self.port))
        # The second write arrives in the stream that follows the first copy.
        for _ in range(2):
            until(lambda: self.primary.pipeline("INCR probe", "WAIT 1 1000")[1] == 1)
        pid = int(self.primary("INFO server").partition(b"process_id:")[2].split()[0])
        load.begin_batch()
        os.kill(pid, signal.SIGKILL)
        until(lambda: b"master_link_status:down" in replica("INFO replication"))
        assert replica("REPLICAOF NO ONE") == "OK"
        until(lambda: replica("CONFIG", "SET", "port", self.port) == "OK")
        self.primary = replica
        load.end_batch()


class Load:
    """A producer and a supervised worker for each port. Each fault has its own batch of jobs."""

    def __init__(self, library, server, directory):
        self.library, self.server, self.directory = library, server, directory
        for event in ("started", "acknowledged", "failed", "executed", "delivered", "claimed", "reread"):
            (directory / event).touch()
        self.producers = [self.start("produce", port) for port in server.ports]
        self.workers = [self.start("work", port) for port in server.ports]
        self.restarts = 0
        self.batch = range(0)

    def start(self, role, port):
        command = [*self.library.command, role, f"redis://{HOST}:{port}"]
        return subprocess.Popen(
            command, stdin=subprocess.PIPE, bufsize=0, cwd=self.directory, env=ENV, start_new_session=True
        )

    def close(self):
        for process in self.producers + self.workers:
            stop(process)

    def run(self, faults):
        assert self.wait(lambda: len(self.read("started")) >= 4), "a program didn't start"
        jobs = int(os.environ.get("JOBS", self.library.jobs))
        began = time.monotonic()
        for number, fault in enumerate(faults, 1):
            self.batch = range(self.batch.stop, jobs * number // len(faults))
            fault(self)
        locks = sum(self.server.call("DEL", lock) == 1 for lock in self.library.locks)
        self.wait(lambda: not self.lost() and self.is_drained())
        executed = self.read("executed")
        print(
            f"\n{len(self.read('acknowledged'))} acknowledged, {len(self.lost())} lost,",
            f"{len(executed) - len(set(executed))} duplicates, {len(self.read('failed'))} failed submissions,",
            f"{len(faults)} kills, {self.restarts} worker restarts, {locks} deleted locks,",
            f"{time.monotonic() - began:.0f} s",
        )

    def begin_batch(self):
        """Returns when producers and workers are busy."""
        executed = len(self.read("executed"))
        for number in self.batch:
            self.producers[number % 2].stdin.write(b"%d\n" % number)
        self.reach("acknowledged", self.batch.start + len(self.batch) // 4)
        self.reach("executed", executed + 1)

    def end_batch(self):
        """It doesn't wait for all jobs, because some may be abandoned or lost."""
        print(f"kill in {self.batch}:", {event: len(self.read(event)) for event in ("acknowledged", "executed")})
        self.reach("acknowledged", self.batch.stop)
        self.reach("executed", self.batch.stop - len(self.batch) // 2)

    def reach(self, event, count):
        assert self.wait(lambda: len(self.read(event)) >= count), f"fewer than {count} jobs were {event}"

    def wait(self, condition):
        """Returns false after a stall. Duplicates aren't progress, so the loop ends."""
        progress, deadline = None, 0
        while not condition():
            self.supervise()
            current = len(self.read("acknowledged")) + len(set(self.read("executed")))
            if current != progress:
                progress, deadline = current, time.monotonic() + STALL_S
            elif time.monotonic() > deadline:
                return False
            # Longer files take longer to read.
            time.sleep(0.01 + progress / 200_000)
        return True

    def supervise(self):
        assert all(producer.poll() is None for producer in self.producers), "a producer has crashed"
        for index, worker in enumerate(self.workers):
            if worker.poll() is not None:
                stop(worker)
                self.workers[index] = self.start("work", self.server.ports[index])
                self.restarts += 1

    def read(self, event):
        return (self.directory / event).read_text().split()

    def lost(self):
        return set(self.read("acknowledged")) - set(self.read("executed"))

    def is_drained(self):
        if not self.library.stream:
            return self.server.call("EXISTS", *self.library.pending) == 0
        [fields] = self.server.call("XINFO", "GROUPS", self.library.stream)
        group = dict(zip(fields[::2], fields[1::2], strict=True))
        return group[b"pending"] == 0 and group[b"lag"] == 0


def stop(process):
    """A worker of Celery has children."""
    with process, suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
