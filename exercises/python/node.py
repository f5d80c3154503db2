"""The judge calls `step` for every event at every node. The code down to `run` is given, and needs no changes."""

import json
import sys
from collections.abc import Callable
from typing import Any

Json = dict[str, Any]


class Node:
    """Only `state` and `disk` outlast a step. They travel as JSON, so use string keys, and lists instead of sets."""

    def __init__(self, request: Json) -> None:
        self.id: str = request["node"]
        self.state: Json = request["state"] or {}  # lost in a crash
        self.disk: Json = request["disk"] or {}  # saved before the step's messages leave
        self.outbox: list[Json] = []
        self.timers: list[str] = []

    def send(self, dest: str, body: Json) -> None:
        """Sends a copy of `body`, which needs a "type". Even a message to the node itself can be lost."""
        self.outbox.append({"dest": dest, "body": json.loads(json.dumps(body))})

    def set_timer(self, name: str) -> None:
        """Asks for one event {"type": "timer", "name": name}, which may come at any time."""
        self.timers.append(name)


def execute(data: Json, request: Json) -> Json:
    """Runs a client's read, append, write or cas on `data`, and returns the reply."""
    kind, key = request["type"], request["key"]
    old = data.get(key, "")
    if kind == "cas" and old != request["from"]:
        return {"type": "error", "code": 22, "in_reply_to": request["msg_id"]}
    if kind == "append":
        data[key] = old + request["value"]
    elif kind != "read":
        data[key] = request["to" if kind == "cas" else "value"]
    return {"type": kind + "_ok", "value": data.get(key, ""), "in_reply_to": request["msg_id"]}


def run(step: Callable[[Node, str, Json], None]) -> None:
    """Answers the judge. To debug, use print(..., file=sys.stderr): the text appears in the report."""
    for line in sys.stdin:
        request = json.loads(line)
        node = Node(request)
        step(node, request["event"].get("src", ""), request["event"]["body"])
        answer = {"state": node.state, "disk": node.disk, "send": node.outbox, "timers": node.timers}
        print(json.dumps(answer), flush=True)
