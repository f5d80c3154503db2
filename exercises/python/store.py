# A replicated store, with Multi-Paxos. Only the leader executes the log. A new leader learns the slots that it lacks
# in phase 1, and has them chosen again. A ballot is [round, node], and an entry is [client, request] or None.

from node import Json, Node, execute, run

Entry = object


def step(node: Node, src: str, body: Json) -> None:
    state, kind = node.state, body["type"]
    if kind == "init":
        peers = [name for name in body["node_ids"] if name != node.id]
        state.update(peers=peers, role="follower", applied=0, data={}, sessions={})
        node.disk = node.disk or {"promised": [0, ""], "votes": {}}
        node.set_timer("tick")
    elif kind == "timer":
        node.set_timer("tick")
        if state["role"] == "leader":
            send_accept(node, list(state["voters"]))  # a heartbeat, which repeats the open slots
        else:
            campaign(node)
    elif kind in ("read", "append", "write", "cas"):
        if state["role"] == "leader":
            propose(node, [[src, body]])
    elif kind in ("prepare", "accept"):
        acceptor(node, src, body)
    elif kind == "promise" and state["role"] == "candidate" and body["ballot"] == node.disk["promised"]:
        on_promise(node, src, body)
    elif kind == "accepted" and state["role"] == "leader" and body["ballot"] == node.disk["promised"]:
        on_accepted(node, src, body)


def acceptor(node: Node, src: str, body: Json) -> None:
    ballot, votes = body["ballot"], node.disk["votes"]
    if ballot < node.disk["promised"]:
        return
    node.disk["promised"] = ballot
    node.state["role"] = "follower"
    node.set_timer("tick")
    if body["type"] == "prepare":
        wanted = {slot: vote for slot, vote in votes.items() if int(slot) >= body["first"]}
        node.send(src, {"type": "promise", "ballot": ballot, "votes": wanted})
    elif body["entries"]:
        votes.update({slot: [ballot, entry] for slot, entry in body["entries"].items()})
        node.send(src, {"type": "accepted", "ballot": ballot, "slots": list(body["entries"])})


def campaign(node: Node) -> None:
    node.disk["promised"] = [node.disk["promised"][0] + 1, node.id]
    node.state.update(role="candidate", promises={})
    broadcast(node, {"type": "prepare", "first": node.state["applied"]})


def on_promise(node: Node, src: str, body: Json) -> None:
    state = node.state
    state["promises"][src] = body["votes"]
    if len(state["promises"]) < peers_needed(node):
        return
    newest = dict(node.disk["votes"])
    for votes in state.pop("promises").values():
        for slot, vote in votes.items():
            if slot not in newest or vote[0] > newest[slot][0]:
                newest[slot] = vote
    slots = map(str, range(state["applied"], max(map(int, newest), default=-1) + 1))
    state.update(role="leader", voters={})
    propose(node, [newest[slot][1] if slot in newest else None for slot in slots])


def propose(node: Node, entries: list[Entry]) -> None:
    """Puts entries into the next slots. `voters` has the peers that have voted for each open slot."""
    first = node.state["applied"] + len(node.state["voters"])
    slots = [str(first + index) for index in range(len(entries))]
    for slot, entry in zip(slots, entries):
        node.disk["votes"][slot] = [node.disk["promised"], entry]
        node.state["voters"][slot] = {}
    send_accept(node, slots)


def send_accept(node: Node, slots: list[str]) -> None:
    broadcast(node, {"type": "accept", "entries": {slot: node.disk["votes"][slot][1] for slot in slots}})


def on_accepted(node: Node, src: str, body: Json) -> None:
    state, voters = node.state, node.state["voters"]
    for slot in body["slots"]:
        if slot in voters:
            voters[slot][src] = True
    while (slot := str(state["applied"])) in voters and len(voters[slot]) >= peers_needed(node):
        del voters[slot]
        state["applied"] += 1
        if entry := node.disk["votes"][slot][1]:
            apply(node, *entry)


def apply(node: Node, client: str, request: Json) -> None:
    sessions = node.state["sessions"]
    if client not in sessions or request["msg_id"] > sessions[client]["in_reply_to"]:
        sessions[client] = execute(node.state["data"], request)
    node.send(client, sessions[client])


def peers_needed(node: Node) -> int:
    """Returns the number of peers that form a majority together with this node."""
    return (len(node.state["peers"]) + 1) // 2


def broadcast(node: Node, body: Json) -> None:
    for peer in node.state["peers"]:
        node.send(peer, body | {"ballot": node.disk["promised"]})


run(step)
