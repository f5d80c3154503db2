# A replicated store, with a Raft whose leader works only when its timer fires: then it commits, and sends what each
# follower lacks. It has no no-op. Terms are called epochs, and the log is two lists: `epochs`, and `commands` as text.

import json

from node import Json, Node, execute, run


def step(node: Node, src: str, body: Json) -> None:
    if body["type"] == "init":
        node.disk = node.disk or {"epoch": 0, "backed": "", "epochs": [], "commands": []}
        node.state.update(members=body["node_ids"], mode="replica", quiet=True, done=0, values={}, results={})
        node.set_timer("pulse")
    elif body["type"] == "timer":
        on_pulse(node)
    elif src in node.state["members"]:
        on_message(node, src, body)
    elif node.state["mode"] == "primary":
        command = json.dumps([src, body])
        if (node.disk["epoch"], command) not in zip(node.disk["epochs"], node.disk["commands"]):
            node.disk["epochs"].append(node.disk["epoch"])
            node.disk["commands"].append(command)
        elif src in node.state["results"]:
            node.send(src, node.state["results"][src])
    else:
        node.send(src, {"type": "error", "code": 11, "in_reply_to": body["msg_id"]})


def on_pulse(node: Node) -> None:
    node.set_timer("pulse")
    if node.state["mode"] == "primary":
        commit(node)
        for peer, start in node.state["cursor"].items():
            tail = {name: node.disk[name][start:] for name in ("epochs", "commands")}
            send(node, peer, {"type": "sync", "start": start, "after": epoch_before(node, start)} | tail)
    elif node.state["quiet"]:
        node.disk.update(epoch=node.disk["epoch"] + 1, backed=node.id)
        node.state.update(mode="candidate", backers={node.id: True})
        for peer in peers(node):
            send(node, peer, {"type": "elect", "rank": rank(node)})
    else:
        node.state["quiet"] = True


def on_message(node: Node, src: str, body: Json) -> None:
    state = node.state
    kind = body["type"]
    if body["epoch"] < node.disk["epoch"]:
        return
    if body["epoch"] > node.disk["epoch"]:
        node.disk.update(epoch=body["epoch"], backed="")
        state["mode"] = "replica"
    if kind == "elect" and node.disk["backed"] in ("", src) and body["rank"] >= rank(node):
        node.disk["backed"] = src
        state["quiet"] = False
        send(node, src, {"type": "back"})
    elif kind == "back" and state["mode"] == "candidate":
        state["backers"][src] = True
        if len(state["backers"]) >= majority(node):
            state.update(mode="primary", cursor=dict.fromkeys(peers(node), len(node.disk["epochs"])))
            state["copied"] = {}
    elif kind == "sync":
        on_sync(node, src, body)
    elif kind == "synced" and state["mode"] == "primary":
        state["copied"][src] = max(state["copied"].get(src, 0), body["length"])
        state["cursor"][src] = body["length"]
    elif kind == "gap" and state["mode"] == "primary":
        state["cursor"][src] = body["length"]


def on_sync(node: Node, src: str, body: Json) -> None:
    node.state.update(mode="replica", quiet=False)
    start = body["start"]
    end = start + len(body["epochs"])
    if start > len(node.disk["epochs"]) or epoch_before(node, start) != body["after"]:
        send(node, src, {"type": "gap", "length": min(start - 1, len(node.disk["epochs"]))})
        return
    if node.disk["epochs"][start:end] != body["epochs"]:
        for name in ("epochs", "commands"):
            node.disk[name][start:] = body[name]
    send(node, src, {"type": "synced", "length": end})


def commit(node: Node) -> None:
    for end in range(node.state["done"] + 1, len(node.disk["epochs"]) + 1):
        copies = 1 + sum(length >= end for length in node.state["copied"].values())
        if copies >= majority(node) and epoch_before(node, end) == node.disk["epoch"]:
            for command in node.disk["commands"][node.state["done"] : end]:
                apply(node, *json.loads(command))
            node.state["done"] = end


def apply(node: Node, client: str, request: Json) -> None:
    results = node.state["results"]
    if client not in results or request["msg_id"] > results[client]["in_reply_to"]:
        results[client] = execute(node.state["values"], request)
    node.send(client, results[client])


def epoch_before(node: Node, end: int) -> int:
    return max(node.disk["epochs"][:end], default=0)


def rank(node: Node) -> list[int]:
    length = len(node.disk["epochs"])
    return [epoch_before(node, length), length]


def peers(node: Node) -> list[str]:
    return [name for name in node.state["members"] if name != node.id]


def majority(node: Node) -> int:
    return len(node.state["members"]) // 2 + 1


def send(node: Node, peer: str, body: Json) -> None:
    node.send(peer, body | {"epoch": node.disk["epoch"]})


run(step)
