"""Checks that a history is strictly serializable, and that exactly the right writes took effect.

Each value reveals its place in the history of its key. A `list` key gets unique tokens with APPEND, a `counter` gets
INCR, and one connection SETs a `register` to growing numbers. So one cycle check replaces a search for a valid order.
"""

from collections import defaultdict
from dataclasses import dataclass
from enum import Enum
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

Outcome = Enum("Outcome", "DONE REFUSED UNKNOWN")


class Violation(Exception):
    pass


@dataclass(eq=False)
class Call:
    """A command, `MULTI` or script. Each step is a verb, a key, and a value or `None`."""

    connection: int
    steps: list
    start: int = 0
    end: int = 0
    outcome: Outcome = Outcome.UNKNOWN
    replies: list | None = None

    def results(self):
        replies = self.replies or [None] * len(self.steps)
        return [(*step, reply) for step, reply in zip(self.steps, replies, strict=True)]


def check(calls):
    """The calls of each connection are in order. The last call reads all keys, after the others have ended."""
    final = {key: reply or b"" for _, key, _, reply in calls[-1].results()}
    executed = find_executed(calls, final)
    graph = TopologicalSorter()
    order_by_values(graph, executed, final)
    order_by_time(graph, executed)
    try:
        graph.prepare()
    except CycleError as error:
        raise Violation(f"a cycle: {[node for node in error.args[1] if isinstance(node, Call)]}") from None


def find_executed(calls, final):
    results = [result for call in calls if call.outcome is not Outcome.REFUSED for result in call.results()]
    seen = {(key, reply) for verb, key, _, reply in results if verb == "GET" and reply and key.startswith("register")}
    for key, value in final.items():
        if key.startswith("list"):
            tokens = value.splitlines(keepends=True)
            require(len(set(tokens)) == len(tokens), "a repeated write", key)
            seen.update((key, token) for token in tokens)
        elif key.startswith("counter"):
            require(int(value or 0) <= sum(result[:2] == ("INCR", key) for result in results), "a repeated write", key)
    unexplained = seen - {(key, value) for _, key, value, _ in results}
    require(not unexplained, "a refused write", unexplained)
    return [call for call in calls if call.outcome is Outcome.DONE or any(step[1:] in seen for step in call.steps)]


def order_by_values(graph, calls, final):
    # By key, and then by the version and whether the calls only read it.
    accesses = defaultdict(lambda: defaultdict(list))
    for call in calls:
        latest = {}
        for verb, key, value, reply in call.results():
            if call.outcome is Outcome.DONE or value:
                place = (version(verb, key, value, reply, final[key]), verb == "GET")
                require(place >= latest.get(key, place), "steps out of order", call)
                require(verb == "GET" or place not in accesses[key], "a lost write", call)
                latest[key] = place
                accesses[key][place].append(call)
    for places in accesses.values():
        for earlier, later in pairwise(sorted(places)):
            for call in places[later]:
                graph.add(call, *(other for other in places[earlier] if other is not call))


def version(verb, key, value, reply, final):
    if not key.startswith("list"):
        return int(value or reply or 0)
    if verb == "GET":
        require(final.startswith(reply or b""), "a lost write", (key, reply))
        return len(reply or b"")
    length = final.find(value) + len(value)
    require(value in final and reply in (None, length), "a lost write", (key, value))
    return length


def order_by_time(graph, calls):
    """Moments are nodes too. A call with an unknown outcome precedes only the later calls of its connection."""
    for earlier, later in pairwise(sorted({moment for call in calls for moment in (call.start, call.end)})):
        graph.add(later, earlier)
    previous = {}
    for call in calls:
        graph.add(call, call.start, previous.get(call.connection, call.start))
        previous[call.connection] = call
        if call.outcome is Outcome.DONE:
            graph.add(call.end, call)


def require(condition, name, evidence):
    if not condition:
        raise Violation(f"{name}: {evidence}")
