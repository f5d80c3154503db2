# A replicated store, with Raft as production systems run it. One timer counts ticks. A PreVote comes before each
# election, and a follower with a live leader refuses to vote. A leader begins with a no-op, sends small batches without
# waiting, and serves reads with ReadIndex. An entry is [term, client, request], and index 0 holds a placeholder.

from node import Json, Node, execute, run

ELECTION_TICKS = 10
HEARTBEAT_TICKS = 2
BATCH_MAX = 2


class Raft:
    def __init__(self, node: Node) -> None:
        node.disk = node.disk or {"term": 0, "vote": None, "log": [[0, None, None]]}
        self.node = node
        self.state = node.state
        self.disk = node.disk
        self.log = node.disk["log"]

    def on_init(self, names: list[str]) -> None:
        peers = [name for name in names if name != self.node.id]
        self.state.update(peers=peers, timeout=ELECTION_TICKS + names.index(self.node.id))
        self.state.update(commit=0, data={}, sessions={})
        self.follow(None)
        self.node.set_timer("tick")

    def on_tick(self) -> None:
        self.node.set_timer("tick")
        self.state["elapsed"] += 1
        if self.state["role"] == "leader":
            if self.state["elapsed"] >= HEARTBEAT_TICKS:
                self.broadcast()
        elif self.state["elapsed"] >= self.state["timeout"]:
            self.canvass("pre_vote", self.disk["term"] + 1)

    def on_request(self, client: str, request: Json) -> None:
        if self.state["role"] != "leader":
            return
        if request["type"] == "read":
            self.state["round"] += 1
            self.state["reads"][client] = [self.state["round"], request]
        elif not any(entry[1:] == [client, request] for entry in self.log):
            self.log.append([self.disk["term"], client, request])
        elif client in self.state["sessions"]:
            self.node.send(client, self.state["sessions"][client])
        self.broadcast()

    def on_message(self, src: str, body: Json) -> None:
        kind = body["type"]
        if kind in ("pre_vote", "vote") and self.state["leader"] and self.state["elapsed"] < ELECTION_TICKS:
            return
        if body["term"] > self.disk["term"] and kind not in ("pre_vote", "pre_vote_granted"):
            self.disk.update(term=body["term"], vote=None)
            self.follow(None)
        if body["term"] < self.disk["term"]:
            if kind in ("pre_vote", "vote", "entries"):
                self.send(src, {"type": "outdated"})
        elif kind in ("pre_vote", "vote"):
            self.on_canvass(src, body)
        elif kind == self.state["role"] + "_granted" and body["term"] == self.state["wanted"]:
            self.on_granted(src)
        elif kind == "entries":
            self.on_entries(src, body)
        elif kind == "stored" and self.state["role"] == "leader":
            self.on_stored(src, body)
        elif kind == "mismatch" and self.state["role"] == "leader" and body["index"] < self.state["next"][src]:
            self.state["next"][src] = body["index"]
            self.send_entries(src)

    def follow(self, leader: object) -> None:
        self.state.update(role="follower", leader=leader, elapsed=0)

    def canvass(self, kind: str, term: int) -> None:
        self.state.update(role=kind, leader=None, elapsed=0, wanted=term, granted=[self.node.id])
        for peer in self.state["peers"]:
            self.send(peer, {"type": kind, "term": term, "last": [self.log[-1][0], len(self.log) - 1]})

    def on_canvass(self, src: str, body: Json) -> None:
        is_free = body["term"] > self.disk["term"] or self.disk["vote"] in (None, src)
        if not is_free or body["last"] < [self.log[-1][0], len(self.log) - 1]:
            self.send(src, {"type": "refused"})
            return
        if body["type"] == "vote":
            self.disk["vote"] = src
            self.follow(None)
        self.send(src, {"type": body["type"] + "_granted", "term": body["term"]})

    def on_granted(self, src: str) -> None:
        self.state["granted"] = sorted({src, *self.state["granted"]})
        if len(self.state["granted"]) < self.quorum():
            return
        if self.state["role"] == "pre_vote":
            self.disk.update(term=self.state["wanted"], vote=self.node.id)
            self.canvass("vote", self.disk["term"])
            return
        peers = self.state["peers"]
        self.state.update(role="leader", leader=self.node.id, round=0, reads={}, confirmed={})
        self.state["next"] = dict.fromkeys(peers, len(self.log))
        self.state["match"] = dict.fromkeys(peers, 0)
        self.log.append([self.disk["term"], None, None])
        self.broadcast()

    def broadcast(self) -> None:
        self.state["elapsed"] = 0
        for peer in self.state["peers"]:
            self.send_entries(peer)

    def send_entries(self, peer: str) -> None:
        first = self.state["next"][peer]
        entries = self.log[first : first + BATCH_MAX]
        self.state["next"][peer] += len(entries)
        body = {"type": "entries", "prev": [self.log[first - 1][0], first - 1], "entries": entries}
        self.send(peer, body | {"commit": self.state["commit"], "round": self.state["round"]})

    def on_entries(self, src: str, body: Json) -> None:
        self.follow(src)
        term, index = body["prev"]
        if index >= len(self.log) or self.log[index][0] != term:
            self.send(src, {"type": "mismatch", "index": min(index, len(self.log))})
            return
        for entry in body["entries"]:
            index += 1
            if index == len(self.log) or self.log[index][0] != entry[0]:
                self.log[index:] = [entry]
        self.commit(min(body["commit"], index))
        self.send(src, {"type": "stored", "index": index, "round": body["round"]})

    def on_stored(self, src: str, body: Json) -> None:
        match = self.state["match"]
        match[src] = max(match[src], body["index"])
        self.state["confirmed"][src] = max(self.state["confirmed"].get(src, 0), body["round"])
        index = min(sorted(match.values())[1 - self.quorum()], len(self.log) - 1)
        if self.log[index][0] == self.disk["term"]:
            self.commit(index)
        if self.log[self.state["commit"]][0] == self.disk["term"]:
            self.serve_reads()
        if self.state["next"][src] < len(self.log):
            self.send_entries(src)

    def serve_reads(self) -> None:
        for client, (needed, request) in list(self.state["reads"].items()):
            if 1 + sum(seen >= needed for seen in self.state["confirmed"].values()) >= self.quorum():
                del self.state["reads"][client]
                self.node.send(client, execute(self.state["data"], request) | {"leader_term": self.disk["term"]})

    def commit(self, index: int) -> None:
        for _, client, request in self.log[self.state["commit"] + 1 : index + 1]:
            self.state["commit"] += 1
            if client:
                self.state["sessions"][client] = execute(self.state["data"], request)
                if self.state["role"] == "leader":
                    self.node.send(client, self.state["sessions"][client])

    def quorum(self) -> int:
        return (len(self.state["peers"]) + 1) // 2 + 1

    def send(self, peer: str, body: Json) -> None:
        self.node.send(peer, {"term": self.disk["term"]} | body)


def step(node: Node, src: str, body: Json) -> None:
    raft = Raft(node)
    if body["type"] == "init":
        raft.on_init(body["node_ids"])
    elif body["type"] == "timer":
        raft.on_tick()
    elif src in node.state["peers"]:
        raft.on_message(src, body)
    else:
        raft.on_request(src, body)


run(step)
