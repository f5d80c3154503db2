# Exactly once, with sessions: the server remembers its last reply to each client.

from node import Json, Node, execute, run


def step(node: Node, src: str, body: Json) -> None:
    if node.id == "n1":
        server(node, src, body)
    else:
        client(node, src, body)


def client(node: Node, src: str, body: Json) -> None:
    state, kind = node.state, body["type"]
    if kind == "init":
        state.update(number=0, request=None)
    elif kind in ("read", "append"):
        state.update(number=state["number"] + 1, request=body, application=src)
        send_request(node)
    elif kind == "timer" and state["request"]:
        send_request(node)
    elif kind == "result" and state["request"] and body["number"] == state["number"]:
        node.send(state["application"], body["reply"] | {"in_reply_to": state["request"]["msg_id"]})
        state["request"] = None


def send_request(node: Node) -> None:
    node.send("n1", {"type": "call", "number": node.state["number"], "request": node.state["request"]})
    node.set_timer("retry")


def server(node: Node, src: str, body: Json) -> None:
    if body["type"] != "call":
        return
    data = node.disk.setdefault("data", {})
    sessions = node.disk.setdefault("sessions", {})
    session = sessions.setdefault(src, {"number": 0})
    if body["number"] > session["number"]:
        session.update(number=body["number"], reply=execute(data, body["request"]))
    node.send(src, {"type": "result"} | session)


run(step)
