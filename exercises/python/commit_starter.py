# Two-phase commit. This coordinator has only one phase: it tells both groups to change their balances.

from node import Json, Node, run


def step(node: Node, src: str, body: Json) -> None:
    kind = body["type"]
    if kind == "init":
        node.state["owners"] = body["owners"]
        if node.id != "coord":
            node.disk.setdefault("balance", 100)
    elif kind == "transfer":
        owners = node.state["owners"]
        node.send(owners[body["from"]], {"type": "add", "amount": -body["amount"]})
        node.send(owners[body["to"]], {"type": "add", "amount": body["amount"]})
        node.send(src, {"type": "transfer_ok", "in_reply_to": body["msg_id"]})
    elif kind == "add":
        node.disk["balance"] += body["amount"]
    elif kind == "read":
        node.send(src, {"type": "read_ok", "value": node.disk["balance"], "in_reply_to": body["msg_id"]})


run(step)
