# A replicated store. Here each node has a store of its own. Make all nodes execute the same requests in the
# same order.

from node import Json, Node, execute, run


def step(node: Node, src: str, body: Json) -> None:
    kind = body["type"]
    if kind == "init":
        node.state.update(nodes=body["node_ids"], data={})
    elif kind in ("read", "append", "write", "cas"):
        node.send(src, execute(node.state["data"], body))


run(step)
