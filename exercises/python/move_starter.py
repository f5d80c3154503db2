# Moving a shard. These groups follow the configurations, but a shard arrives empty, and retries run twice.

from node import Json, Node, execute, run


def step(node: Node, src: str, body: Json) -> None:
    kind = body["type"]
    if kind == "init" and not node.disk:
        node.disk.update(config={"number": 1, "owners": body["owners"]}, data={})
    config = node.disk["config"]
    if kind in ("init", "timer"):
        node.send("master", {"type": "query", "number": config["number"] + 1})
        node.set_timer("poll")
    elif kind == "config" and body["number"] == config["number"] + 1:
        node.disk["config"] = body
    elif kind in ("read", "append") and config["owners"][body["key"]] == node.id:
        node.send(src, execute(node.disk["data"], body))


run(step)
