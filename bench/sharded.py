"""Measures a cluster whose groups are on different nodes: its start, and calls through a node without the group.

Usage: sharded.py [--rounds 5] [--samples 100]

SYNOD_KVCTL names the program, and the package synod must be importable. Every round starts a new demo of nine nodes.
"""

import argparse
import json
import random
import statistics
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack

from synod import Client
from synod.testing import Cluster

LAYOUT = ("--nodes", "9", "--groups", "3", "--replicas", "3")
GROUP = 2
MEMBERS = (4, 5, 6)
OUTSIDER = 7
OTHER_MEMBERS = (1, 2, 3)
# Maximum pause between samples, in seconds. It spreads them over the interval of the heartbeats.
PAUSE_S = 0.02
# Time for the nodes to notice a failure, in seconds.
SETTLE_S = 3

Call = Callable[[], object]


def find_key(cluster: Cluster) -> str:
    """Returns a key of `GROUP`."""
    places = json.loads(cluster.kvctl("-o", "json", "locate", *(f"key{number}" for number in range(50))))["keys"]
    return str(next(place["key"] for place in places if place["group"] == GROUP))


def compare(calls: dict[str, Call], samples: int) -> dict[str, float]:
    """Makes the calls in turn, and returns the median duration of each in milliseconds."""
    durations = defaultdict(list)
    for _ in range(samples):
        for name, call in random.sample(list(calls.items()), len(calls)):
            time.sleep(random.uniform(0, PAUSE_S))
            start = time.perf_counter()
            call()
            durations[name].append((time.perf_counter() - start) * 1000)
    return {name: statistics.median(values) for name, values in durations.items()}


def put_and_watch(stack: ExitStack, writer: Client, watcher: Client, key: str) -> Call:
    """Returns a call that puts the key and waits for its event."""
    watch = stack.enter_context(watcher.watch(key))

    def call() -> None:
        writer.put(key, "new")
        assert watch.poll(10) is not None

    return call


def measure(samples: int) -> dict[str, float]:
    """Returns the results of one round."""
    with ExitStack() as stack:
        start = time.perf_counter()
        cluster = stack.enter_context(Cluster(None, *LAYOUT))
        results = {"start of the demo, s": time.perf_counter() - start}
        time.sleep(SETTLE_S)
        leader = cluster.leader(GROUP)
        follower = next(node for node in MEMBERS if node != leader)
        writer, inside, outside = (
            stack.enter_context(Client([cluster.endpoints[node - 1]])) for node in (leader, follower, OUTSIDER)
        )
        # The tag keeps all these keys in one shard.
        key = f"{{{find_key(cluster)}}}"
        writer.put(key, "old")
        gets = compare({"inside": lambda: inside.get(key), "outside": lambda: outside.get(key)}, samples)
        results["get, outsider / follower"] = gets["outside"] / gets["inside"]

        calls = {
            "get": lambda: outside.get(key),
            "lock": lambda: outside.lock(f"{key}lock").release(),
            "event": put_and_watch(stack, writer, outside, f"{key}outside"),
            "event inside": put_and_watch(stack, writer, inside, f"{key}inside"),
        }
        before = compare(calls, samples)
        results["put until its event, outsider / follower"] = before["event"] / before["event inside"]
        cluster.kill(*OTHER_MEMBERS)
        time.sleep(SETTLE_S)
        after = compare(calls, samples)
        for name in ("get", "lock", "event"):
            results[f"{name} at the outsider, another group dead / alive"] = after[name] / before[name]
        return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--samples", type=int, default=100)
    arguments = parser.parse_args()
    rounds = [measure(arguments.samples) for _ in range(arguments.rounds)]
    for name in rounds[0]:
        values = [results[name] for results in rounds]
        print(f"{name}: {statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})")


if __name__ == "__main__":
    main()
