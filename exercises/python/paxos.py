# One decision, with Paxos. Each request or retry of a client begins a new ballot, so no timer is needed.
# A ballot is [round, node]. Python compares such lists item by item.

from node import Json, Node, run


def step(node: Node, src: str, body: Json) -> None:
    if body["type"] == "init":
        node.state.update(nodes=body["node_ids"], ballot=None)
        node.disk = node.disk or {"round": 0, "promised": [0, ""], "vote": None}
    elif body["type"] == "propose":
        begin_ballot(node, src, body)
    elif body["type"] in ("prepare", "accept"):
        acceptor(node, src, body)
    elif body["ballot"] == node.state["ballot"]:
        proposer(node, src, body)


def begin_ballot(node: Node, src: str, body: Json) -> None:
    node.disk["round"] = max(node.disk["round"], node.disk["promised"][0]) + 1
    ballot = [node.disk["round"], node.id]
    node.state.update(ballot=ballot, promises={}, voters=[], client=src, msg_id=body["msg_id"], value=body["value"])
    broadcast(node, {"type": "prepare", "ballot": ballot})


def acceptor(node: Node, src: str, body: Json) -> None:
    ballot = body["ballot"]
    if ballot < node.disk["promised"]:
        return
    node.disk["promised"] = ballot
    if body["type"] == "prepare":
        node.send(src, {"type": "promise", "ballot": ballot, "vote": node.disk["vote"]})
    else:
        node.disk["vote"] = [ballot, body["value"]]
        node.send(src, {"type": "accepted", "ballot": ballot})


def proposer(node: Node, src: str, body: Json) -> None:
    state = node.state
    majority = len(state["nodes"]) // 2 + 1
    if body["type"] == "promise" and len(state["promises"]) < majority:
        state["promises"][src] = body["vote"]
        if len(state["promises"]) >= majority:
            # An earlier ballot may have chosen a value already.
            if votes := [vote for vote in state["promises"].values() if vote]:
                state["value"] = max(votes)[1]
            broadcast(node, {"type": "accept", "ballot": state["ballot"], "value": state["value"]})
    elif body["type"] == "accepted" and src not in state["voters"]:
        state["voters"].append(src)
        if len(state["voters"]) == majority:
            node.send(state["client"], {"type": "propose_ok", "value": state["value"], "in_reply_to": state["msg_id"]})


def broadcast(node: Node, body: Json) -> None:
    for dest in node.state["nodes"]:
        node.send(dest, body)


run(step)
