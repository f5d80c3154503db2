"""Measures kvredis on three nodes, in turn with Valkey with `appendfsync always` and two asynchronous replicas.

Usage: SYNOD_KVCTL=PROGRAMS/kvctl redis_gateway.py [--rounds 5] [--requests 100000] [--root redis]

PROGRAMS is a directory with kvctl, kvserver and kvredis. Needs valkey-server and redis-benchmark in PATH, grpcio and
protobuf. Every round starts new servers, with their data in TMPDIR. The load has 64 clients and values of 100 bytes.
"""

import argparse
import csv
import socket
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

sys.path.extend(
    str(Path(__file__).resolve().parents[1] / directory)
    for directory in ("tools/kvredis/tests", "clients/python/src", "clients/python/tests")
)
from servers import HOST, start_gateway, start_valkey
from support import until
from synod.testing import Cluster

# A command, and the depth of its pipelines. INCR, LPUSH and RPOP use one key.
LOADS = [("SET", 1), ("GET", 1), ("INCR", 1), ("LPUSH", 1), ("RPOP", 1), ("SET", 16), ("GET", 16)]


@contextmanager
def synod(root: str) -> Iterator[int]:
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(directory) as cluster,
        start_gateway(cluster.endpoints, root=root) as gateway,
    ):
        yield gateway.port


@contextmanager
def valkey() -> Iterator[int]:
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]
    durable = ("--appendonly", "yes", "--appendfsync", "always")
    with ExitStack() as stack:
        primary = stack.enter_context(start_valkey(*durable, "--port", str(port), "--repl-diskless-sync-delay", "0"))
        for _ in range(2):
            stack.enter_context(start_valkey(*durable, "--replicaof", HOST, str(port)))
        until(lambda: primary.pipeline("SET ready 1", "WAIT 2 1000") == ["OK", 2])
        yield port


def measure(port: int, command: str, depth: int, requests: int, keys: int) -> float:
    """Returns requests per second. `redis-benchmark` fails at the first error reply."""
    line = f"redis-benchmark -h {HOST} -p {port} -c 64 -d 100 -t {command} -P {depth} -n {requests} --csv"
    spread = [] if command == "INCR" else ["-r", str(keys)]
    (row,) = csv.DictReader(subprocess.check_output(line.split() + spread, text=True).splitlines())
    return float(row["rps"])


def summary(values: list[float], digits: int = 0) -> str:
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})"


def ratio(values: list[float], baselines: list[float]) -> str:
    return summary([value / baseline for value, baseline in zip(values, baselines, strict=True)], digits=2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=100_000, help="for each load, on a tenth as many keys")
    parser.add_argument("--root", default="redis", help="with a tag, pipelines need no two-phase commit")
    options = parser.parse_args()
    keys = max(1, options.requests // 10)
    rates: dict[tuple[str, str, int], list[float]] = defaultdict(list)
    for number in range(options.rounds):
        for name in ("Valkey", "kvredis") if number % 2 else ("kvredis", "Valkey"):
            print(f"round {number + 1}: {name}", file=sys.stderr)
            with valkey() if name == "Valkey" else synod(options.root) as port:
                # The first run only warms up.
                measure(port, "SET", 1, keys, keys)
                for command, depth in LOADS:
                    rates[name, command, depth].append(measure(port, command, depth, options.requests, keys))
    print(f"Requests per second: the median of {options.rounds} rounds, and their range.\n")
    print("| command | pipeline | kvredis | Valkey | ratio |\n|---|---|---|---|---|")
    for command, depth in LOADS:
        ours, theirs = rates["kvredis", command, depth], rates["Valkey", command, depth]
        print(f"| `{command}` | {depth} | {summary(ours)} | {summary(theirs)} | {ratio(ours, theirs)} |")
    print(f"\nkvredis, `INCR` of one key to `SET`: {ratio(rates['kvredis', 'INCR', 1], rates['kvredis', 'SET', 1])}")


if __name__ == "__main__":
    main()
