# Primary and backup. A view begins with a copy of the whole store. Then the primary forwards one request at a time.

from node import Json, Node, execute, run


def step(node: Node, src: str, body: Json) -> None:
    state, kind = node.state, body["type"]
    if kind == "init":
        # `ready` is the last view whose copy is complete. `pending` is the request that waits for the backup.
        state.update(view=0, primary=None, backup=None, ready=0, pending=None)
        state["store"] = {"data": {}, "sessions": {}, "count": 0}
    if kind in ("init", "timer"):
        node.send("views", {"type": "ping", "ready": state["ready"]})
        node.set_timer("ping")
        replicate(node)
    elif kind == "view":
        if body["number"] > state["view"]:
            state.update(view=body["number"], primary=body["primary"], backup=body["backup"], pending=None)
            replicate(node)
    elif kind in ("read", "append"):
        if state["primary"] == node.id and state["ready"] == state["view"] and not state["pending"]:
            state["pending"] = {"client": src, "request": body, "number": state["store"]["count"] + 1}
            replicate(node)
    elif body["view"] == state["view"]:
        on_partner_message(node, src, body)


def replicate(node: Node) -> None:
    """Sends the backup what it hasn't confirmed yet."""
    state = node.state
    if state["primary"] != node.id:
        return
    if state["backup"] is None:
        state["ready"] = state["view"]
        finish(node)
    elif state["ready"] < state["view"]:
        node.send(state["backup"], {"type": "copy", "view": state["view"], "store": state["store"]})
    elif state["pending"]:
        node.send(state["backup"], {"type": "forward", "view": state["view"]} | state["pending"])


def on_partner_message(node: Node, src: str, body: Json) -> None:
    state, kind = node.state, body["type"]
    if kind == "copy":
        if state["ready"] < body["view"]:
            state.update(store=body["store"], ready=body["view"])
        node.send(src, {"type": "copy_ok", "view": body["view"]})
    elif kind == "copy_ok":
        state["ready"] = body["view"]
    elif kind == "forward":
        if body["number"] > state["store"]["count"]:
            apply(state["store"], body)
        node.send(src, {"type": "forward_ok", "view": body["view"], "number": body["number"]})
    elif kind == "forward_ok" and body["number"] > state["store"]["count"]:
        finish(node)


def finish(node: Node) -> None:
    if call := node.state["pending"]:
        node.send(call["client"], apply(node.state["store"], call))
        node.state["pending"] = None


def apply(store: Json, call: Json) -> Json:
    """Executes a request unless it is a retry, and returns the last reply to its client."""
    store["count"] += 1
    reply: Json = store["sessions"].get(call["client"], {"in_reply_to": 0})
    if call["request"]["msg_id"] > reply["in_reply_to"]:
        reply = store["sessions"][call["client"]] = execute(store["data"], call["request"])
    return reply


run(step)
