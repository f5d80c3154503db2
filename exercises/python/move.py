# Moving a shard, by pushing: the old owner sends the shard until the new one confirms it.

from node import Json, Node, execute, run


def step(node: Node, src: str, body: Json) -> None:
    disk, kind = node.disk, body["type"]
    if kind == "init" and not disk:
        disk.update(number=1, owners=body["owners"], outgoing=[])
        disk["shards"] = {key: {"data": {}, "sessions": {}} for key in own_keys(node)}
    if kind in ("init", "timer"):
        node.set_timer("poll")
        poll(node)
    elif kind == "config":
        has_all_shards = all(key in disk["shards"] for key in own_keys(node))
        if body["number"] == disk["number"] + 1 and has_all_shards:
            reconfigure(node, body)
    elif kind == "shard" and body["number"] <= disk["number"]:
        if body["number"] == disk["number"] and body["key"] not in disk["shards"]:
            disk["shards"][body["key"]] = body["shard"]
        node.send(src, {"type": "shard_ok", "number": body["number"]})
    elif kind == "shard_ok":
        disk["outgoing"] = [move for move in disk["outgoing"] if move["number"] != body["number"]]
    elif kind in ("read", "append") and body["key"] in disk["shards"]:
        serve(node, src, body)


def poll(node: Node) -> None:
    node.send("master", {"type": "query", "number": node.disk["number"] + 1})
    for move in node.disk["outgoing"]:
        node.send(move["to"], {"type": "shard"} | move)


def reconfigure(node: Node, config: Json) -> None:
    disk = node.disk
    disk.update(number=config["number"], owners=config["owners"])
    for key, owner in config["owners"].items():
        if owner != node.id and key in disk["shards"]:
            shard = disk["shards"].pop(key)
            disk["outgoing"].append({"number": config["number"], "to": owner, "key": key, "shard": shard})
    poll(node)


def serve(node: Node, client: str, request: Json) -> None:
    shard = node.disk["shards"][request["key"]]
    sessions = shard["sessions"]
    if client not in sessions or request["msg_id"] > sessions[client]["in_reply_to"]:
        sessions[client] = execute(shard["data"], request)
    node.send(client, sessions[client])


def own_keys(node: Node) -> list[str]:
    return [key for key, owner in node.disk["owners"].items() if owner == node.id]


run(step)
