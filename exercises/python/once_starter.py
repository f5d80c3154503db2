# Exactly once. This client sends each request only once, and this server executes whatever arrives.
# Let the client retry, and let the server recognize a retry.

from node import Json, Node, execute, run


def step(node: Node, src: str, body: Json) -> None:
    kind = body["type"]
    if kind == "init":
        node.disk.setdefault("data", {})
    elif kind in ("read", "append") and node.id == "n1":
        node.send(src, execute(node.disk["data"], body))
    elif kind in ("read", "append"):
        node.state["application"] = src
        node.send("n1", body)
    elif kind in ("read_ok", "append_ok"):
        node.send(node.state["application"], body)


run(step)
