# Primary and backup. These servers follow the views, but the primary executes every retry, and tells its backup
# nothing.

from node import Json, Node, execute, run


def step(node: Node, src: str, body: Json) -> None:
    kind = body["type"]
    if kind == "init":
        node.state.update(view={"number": 0, "primary": None, "backup": None}, data={})
    if kind in ("init", "timer"):
        node.send("views", {"type": "ping", "ready": node.state["view"]["number"]})
        node.set_timer("ping")
    elif kind == "view" and body["number"] > node.state["view"]["number"]:
        node.state["view"] = body
    elif kind in ("read", "append") and node.state["view"]["primary"] == node.id:
        node.send(src, execute(node.state["data"], body))


run(step)
