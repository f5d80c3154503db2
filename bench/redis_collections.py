"""Compares writes to large and small collections through kvredis, and then deletes the large ones.

Usage: SYNOD_KVCTL=PROGRAMS/kvctl redis_collections.py [--rounds 5] [--elements 1000000]

PROGRAMS is a directory with kvctl, kvserver and kvredis. Needs grpcio and protobuf. One client writes at random places,
and each round has a new gateway, whose cache is empty. Elements have 16 bytes.
"""

import argparse
import random
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.extend(
    str(Path(__file__).resolve().parents[1] / directory)
    for directory in ("tools/kvredis/tests", "clients/python/src", "clients/python/tests")
)
from redis_gateway import ratio, summary

from resp import Connection, Error
from servers import start_gateway
from support import until
from synod import Client
from synod.testing import Cluster

SMALL = 1000
WRITES = 200
# For each type, the command that adds an element while filling, and the measured write.
TYPES = {
    "hash": ("HSET {key} {n:016} 1", "HINCRBY {key} {n:016} 1"),
    "list": ("RPUSH {key} {n:016}", "LSET {key} {n} {m:016}"),
    "set": ("SADD {key} {n:016}", "SADD {key} {n:016}{m}"),
    "zset": ("ZADD {key} {n} {n:016}", "ZADD {key} {m} {n:016}"),
    "stream": ("XADD {key} * f {n:016}", "XADD {key} * f {n:016}"),
}


def fill(client: Connection, form: str, key: str, size: int) -> None:
    print(f"filling {key}", file=sys.stderr)
    for start in range(0, size, 5000):
        commands = [form.format(key=key, n=n).split() for n in range(start, min(size, start + 5000))]
        if commands[0][0] != "XADD":
            commands = [commands[0][:2] + [word for command in commands for word in command[2:]]]
        assert isinstance(client.multi(*commands), list)


def time_ms(client: Connection, command: str) -> float:
    began = time.perf_counter()
    reply = client(command)
    assert not isinstance(reply, Error), reply
    return (time.perf_counter() - began) * 1000


def measure(client: Connection, kind: str, sizes: tuple[int, int]) -> list[float]:
    """Returns the median time for each size. The sizes take turns."""
    times: dict[int, list[float]] = {size: [] for size in sizes}
    for size in sizes * WRITES:
        command = TYPES[kind][1].format(key=f"{kind}{size}", n=random.randrange(size), m=random.randrange(size))
        times[size].append(time_ms(client, command))
    return [statistics.median(times[size]) for size in sizes]


def delete(cluster: Cluster, keys: list[str]) -> None:
    with Client(cluster.endpoints) as store:
        before = sum(len(pair.key) + len(pair.value) for pair in store.scan(""))
        with start_gateway(cluster.endpoints, sweep_interval="1s") as gateway:
            client = gateway.connect()
            client("PING")
            began = time.perf_counter()
            print(f"\n`DEL` took {summary([time_ms(client, f'DEL {key}') for key in keys], 1)} ms.")
            until(lambda: gateway.metric("sweeps_total") >= 2)
            seconds = time.perf_counter() - began
        after = sum(len(pair.key) + len(pair.value) for pair in store.scan(""))
    print(f"After {seconds:.0f} s, the keys and values had shrunk from {before / 1e6:.1f} to {after / 1e6:.1f} MB.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--elements", type=int, default=1_000_000)
    options = parser.parse_args()
    sizes = (SMALL, options.elements)
    print(f"| type | ms with {SMALL:,} | ms with {options.elements:,} | ratio |\n|---|---|---|---|")
    with tempfile.TemporaryDirectory() as directory, Cluster(directory) as cluster:
        for kind, (form, _) in TYPES.items():
            with start_gateway(cluster.endpoints) as gateway:
                for size in sizes:
                    fill(gateway.connect(), form, f"{kind}{size}", size)
            rounds = []
            for _ in range(options.rounds):
                with start_gateway(cluster.endpoints) as gateway:
                    rounds.append(measure(gateway.connect(), kind, sizes))
            small, large = (list(times) for times in zip(*rounds, strict=True))
            print(f"| {kind} | {summary(small, 2)} | {summary(large, 2)} | {ratio(large, small)} |")
        delete(cluster, [f"{kind}{options.elements}" for kind in TYPES])


if __name__ == "__main__":
    main()
