"""Times commands with many keys through kvredis, and counts the elections that they cause.

Usage: SYNOD_KVCTL=PROGRAMS/kvctl redis_large.py [--rounds 3] [--keys 10000 100000] [--groups 2]

PROGRAMS is a directory with kvctl, kvserver and kvredis. Needs grpcio and protobuf. The gateway has its default time
limits. Names and values have 20 bytes. Another client writes one key all the time, and the last row has its longest
wait.
"""

import argparse
import json
import sys
import tempfile
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from pathlib import Path

sys.path.extend(
    str(Path(__file__).resolve().parents[1] / directory)
    for directory in ("tools/kvredis/tests", "clients/python/src", "clients/python/tests")
)
from redis_gateway import summary

from resp import Command, Connection, Error, encode
from servers import start_gateway
from synod.testing import Cluster

INVALIDATE = """local keys, deleted = redis.call('smembers', KEYS[1]), 0
    for first = 1, #keys, 5000 do
        deleted = deleted + redis.call('del', unpack(keys, first, math.min(first + 4999, #keys)))
    end
    redis.call('del', KEYS[1])
    return deleted"""


def steps(count: int) -> dict[str, list[Command]]:
    """Each step needs the keys of the one before."""
    names = [f"item:{number:015}" for number in range(count)]
    writes = [("SET", name, name, "EX", 999) for name in names]
    return {
        "`MSET`": [("MSET", *chain.from_iterable(zip(names, names, strict=True)))],
        "`MGET`": [("MGET", *names)],
        "`MGET` with a miss": [("MGET", "absent", *names)],
        "`EXISTS`": [("EXISTS", *names)],
        "`DEL`": [("DEL", *names)],
        "`MULTI` of `SET EX` and `SADD`": ["MULTI", *writes, ("SADD", "tag", *names), "EXEC"],
        "a script that deletes the members of a set": [("EVAL", INVALIDATE, 1, "tag")],
    }


def time_s(client: Connection, commands: list[Command]) -> float:
    request = b"".join(map(encode, commands))
    began = time.perf_counter()
    client.socket.sendall(request)
    reply = [client.read() for _ in commands][-1]
    assert not isinstance(reply, Error), reply
    return time.perf_counter() - began


def longest_wait_s(client: Connection, done: threading.Event) -> float:
    longest = 0.0
    while not done.wait(0.02):
        longest = max(longest, time_s(client, ["INCR other"]))
    return longest


def ballots(cluster: Cluster) -> list[object]:
    return [group["ballot"] for group in json.loads(cluster.kvctl("-o", "json", "status"))["groups"]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, nargs="+", default=[10_000, 100_000])
    parser.add_argument("--groups", default="2")
    options = parser.parse_args()
    times: dict[str, dict[int, list[float]]] = defaultdict(lambda: defaultdict(list))
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(directory, "--groups", options.groups) as cluster,
        start_gateway(cluster.endpoints, reply_timeout="1500ms", script_time="1s") as gateway,
        ThreadPoolExecutor() as pool,
    ):
        client, before = gateway.connect(), ballots(cluster)
        for count in options.keys * options.rounds:
            done = threading.Event()
            other = pool.submit(longest_wait_s, gateway.connect(), done)
            try:
                for name, commands in steps(count).items():
                    times[name][count].append(time_s(client, commands))
                    print(f"{name}, {count} keys: {times[name][count][-1]:.2f} s", file=sys.stderr)
            finally:
                done.set()
            times["the other client's longest wait"][count].append(other.result())
        elections = sum(old != new for old, new in zip(before, ballots(cluster), strict=True))
    print("| command |", *(f"s with {count:,} keys |" for count in options.keys))
    print("|---" * (1 + len(options.keys)) + "|")
    for name, by_count in times.items():
        print(f"| {name} |", *(f"{summary(seconds, 2)} |" for seconds in by_count.values()))
    print(f"\n{elections} groups had an election.")


if __name__ == "__main__":
    main()
