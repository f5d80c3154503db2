# Two-phase commit, with presumed abort: the coordinator saves nothing before its decision, and a group that waits
# too long asks for it.

from node import Json, Node, run


def step(node: Node, src: str, body: Json) -> None:
    if node.id == "coord":
        coordinator(node, src, body)
    else:
        participant(node, src, body)


def coordinator(node: Node, src: str, body: Json) -> None:
    state, kind = node.state, body["type"]
    if kind == "init":
        state.update(owners=body["owners"], votes={})
        node.disk.setdefault("decisions", {})
        return
    txn = f"{src}/{body['msg_id']}" if kind == "transfer" else body["txn"]
    if txn in node.disk["decisions"]:
        announce(node, txn)
    elif kind == "transfer":
        for key, change in (body["from"], -body["amount"]), (body["to"], body["amount"]):
            node.send(state["owners"][key], {"type": "prepare", "txn": txn, "change": change})
    elif kind == "yes":
        votes = state["votes"].setdefault(txn, {})
        votes[src] = True
        if len(votes) == 2:
            decide(node, txn, "commit")
    elif kind in ("no", "ask"):
        decide(node, txn, "abort")


def decide(node: Node, txn: str, decision: str) -> None:
    node.disk["decisions"][txn] = decision
    node.state["votes"].pop(txn, None)
    announce(node, txn)


def announce(node: Node, txn: str) -> None:
    decision = node.disk["decisions"][txn]
    for group in node.state["owners"].values():
        node.send(group, {"type": decision, "txn": txn})
    client, msg_id = txn.split("/")
    reply: Json = {"type": "transfer_ok"} if decision == "commit" else {"type": "error", "code": 14}
    node.send(client, reply | {"in_reply_to": int(msg_id)})


def participant(node: Node, src: str, body: Json) -> None:
    # `lock` is the transaction that this group has voted for, and `change` is its effect on the balance.
    disk = node.disk = node.disk or {"balance": 100, "lock": None, "change": 0, "committed": []}
    kind = body["type"]
    if kind == "read" and not disk["lock"]:
        node.send(src, {"type": "read_ok", "value": disk["balance"], "in_reply_to": body["msg_id"]})
    elif kind == "prepare" and body["txn"] not in disk["committed"]:
        if not disk["lock"] and disk["balance"] + body["change"] >= 0:
            disk.update(lock=body["txn"], change=body["change"])
            node.set_timer("ask")
        node.send(src, {"type": "yes" if disk["lock"] == body["txn"] else "no", "txn": body["txn"]})
    elif kind in ("commit", "abort") and body["txn"] == disk["lock"]:
        if kind == "commit":
            disk["balance"] += disk["change"]
            disk["committed"].append(body["txn"])
        disk.update(lock=None, change=0)
    elif kind in ("init", "timer") and disk["lock"]:
        node.send("coord", {"type": "ask", "txn": disk["lock"]})
        node.set_timer("ask")


run(step)
