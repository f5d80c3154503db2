"""Measures kvredis on three nodes, in turn with Valkey with `appendfsync always` and two asynchronous replicas.

Usage: SYNOD_KVCTL=PROGRAMS/kvctl redis_gateway.py [--rounds 5] [--requests 100000] [--only TEXT...]

PROGRAMS is a directory with kvctl, kvserver and kvredis. Needs valkey-server and redis-benchmark in PATH, grpcio,
protobuf and rq, and bullmq and ioredis in NODE_PATH. Every round starts new servers, with their data in TMPDIR.
Commands come from 64 clients, and have values of 100 bytes.
"""

import argparse
import csv
import math
import socket
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

sys.path.extend(
    str(Path(__file__).resolve().parents[1] / directory)
    for directory in ("tools/kvredis/tests", "clients/python/src", "clients/python/tests")
)
from redis_jobs import bullmq, rq

from resp import Connection
from servers import HOST, reserve_port, start_gateway, start_valkey
from support import until
from synod.testing import Cluster

KEY = "key:__rand_int__"
# The arguments of redis-benchmark, and the load's share of --requests.
COMMANDS = {
    "`SET`": ("-t set", 1),
    "`GET`": ("-t get", 1),
    "`INCR` of one key": ("INCR counter", 1),
    "`LPUSH` to one list": ("-t lpush", 1),
    "`RPOP` of one list": ("-t rpop", 1),
    "`SET` in pipelines of 16": ("-P 16 -t set", 2),
    "`GET` in pipelines of 16": ("-P 16 -t get", 4),
    "`GET` of absent keys in pipelines of 16": (f"-P 16 GET no{KEY}", 4),
    "`MGET` of 16 keys with one miss": (f"MGET no{KEY}" + f" {KEY}" * 15, 0.25),
}
# The function, its number of workers, and the load's share of --requests.
QUEUES = {
    "BullMQ, 1 at a time": (bullmq, 1, 0.01),
    "BullMQ, 32 at a time": (bullmq, 32, 0.06),
    "RQ, 8 at a time": (rq, 8, 0.005),
}


@contextmanager
def synod(root: str, groups: int) -> Iterator[int]:
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(directory, "--groups", str(groups)) as cluster,
        start_gateway(cluster.endpoints, root=root) as gateway,
    ):
        yield gateway.port


@contextmanager
def valkey() -> Iterator[int]:
    durable = ("--appendonly", "yes", "--appendfsync", "always")
    with ExitStack() as stack:
        port = stack.enter_context(reserve_port())
        primary = stack.enter_context(start_valkey(*durable, "--port", str(port), "--repl-diskless-sync-delay", "0"))
        for _ in range(2):
            stack.enter_context(start_valkey(*durable, "--replicaof", HOST, str(port)))
        until(lambda: primary.pipeline("SET ready 1", "WAIT 2 1000") == ["OK", 2])
        yield port


def run_commands(port: int, arguments: str, requests: int, keys: int) -> float:
    """Returns commands per second. `redis-benchmark` fails at the first error reply."""
    line = f"redis-benchmark -h {HOST} -p {port} -c 64 -d 100 -r {keys} -n {requests} --csv {arguments}"
    (row,) = csv.DictReader(subprocess.check_output(line.split(), text=True).splitlines())
    return float(row["rps"])


def measure(port: int, requests: int, only: list[str]) -> Iterator[tuple[str, float]]:
    """Yields the name and the rate of each selected load."""
    keys = max(1, requests // 10)
    with closing(Connection(socket.create_connection((HOST, port)))) as connection:
        assert set(connection.pipeline(*(f"SET key:{number:012} {0:0100}" for number in range(keys)))) == {"OK"}
    for name, (arguments, share) in COMMANDS.items():
        if any(text in name for text in only):
            yield name, run_commands(port, arguments, math.ceil(requests * share), keys)
    for name, (run, workers, share) in QUEUES.items():
        if any(text in name for text in only):
            jobs = math.ceil(requests * share)
            for phase, seconds in zip(("added", "finished"), run(port, jobs, workers), strict=True):
                yield f"{name}: {phase} jobs", jobs / seconds


def summary(values: list[float], digits: int = 0) -> str:
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})"


def ratio(values: list[float], baselines: list[float]) -> str:
    return summary([value / baseline for value, baseline in zip(values, baselines, strict=True)], digits=2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=100_000, help="of SET, on a tenth as many keys")
    parser.add_argument("--root", default="redis", help="with a tag, pipelines need no two-phase commit")
    parser.add_argument("--only", nargs="+", default=[""], help="run the loads whose names contain one of these texts")
    parser.add_argument("--groups", nargs="+", type=int, default=[1, 2], help="measure these numbers of groups")
    options = parser.parse_args()
    # Valkey is the side without groups.
    sides = [None, *options.groups]
    rates: dict[str, dict[int | None, list[float]]] = defaultdict(lambda: defaultdict(list))
    for number in range(options.rounds):
        for groups in sides:
            print(f"round {number + 1}:", f"groups = {groups}" if groups else "Valkey", file=sys.stderr)
            with synod(options.root, groups) if groups else valkey() as port:
                for name, rate in measure(port, options.requests, options.only):
                    rates[name][groups].append(rate)
        sides.append(sides.pop(0))
    print(f"The median of {options.rounds} rounds, and their range.\n")
    print("| load | Valkey, per second |", *(f"ratio with groups = {groups} |" for groups in options.groups))
    print("|---" * (len(sides) + 1) + "|")
    for name, by_side in rates.items():
        ratios = (f"{ratio(by_side[groups], by_side[None])} |" for groups in options.groups)
        print(f"| {name} | {summary(by_side[None])} |", *ratios)


if __name__ == "__main__":
    main()
