# One decision. Here each node decides alone, for the first value that it sees. Make the nodes agree.

from node import Json, Node, run


def step(node: Node, src: str, body: Json) -> None:
    kind = body["type"]
    if kind == "init":
        node.state["nodes"] = body["node_ids"]
    elif kind == "propose":
        value = node.disk.setdefault("value", body["value"])
        node.send(src, {"type": "propose_ok", "value": value, "in_reply_to": body["msg_id"]})


run(step)
