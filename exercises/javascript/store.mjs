// A replicated store, with Raft (Ongaro and Ousterhout, 2014). Positions in the log are lengths: `commit` is the
// number of committed entries.

import { execute, run } from "./node.mjs";

/** @import { Node, Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  const { state, disk } = node;
  if (body.type === "init") {
    const peers = body.node_ids.filter((/** @type {string} */ name) => name !== node.id);
    node.state = { peers, role: "follower", commit: 0, data: {}, sessions: {} };
    node.disk = { term: 0, votedFor: null, log: [], ...disk };
    node.setTimer("election");
  } else if (body.type === "timer") {
    if (body.name === "election" && state.role !== "leader") campaign(node);
    if (body.name === "heartbeat" && state.role === "leader") replicate(node);
  } else if (!state.peers.includes(src)) {
    if (state.role !== "leader") return;
    disk.log.push({ term: disk.term, client: src, request: body });
    replicate(node);
  } else {
    if (body.term > disk.term) {
      Object.assign(disk, { term: body.term, votedFor: null });
      state.role = "follower";
      node.setTimer("election");
    }
    if (body.term < disk.term) return;
    if (body.type === "request_vote") onRequestVote(node, src, body);
    if (body.type === "vote" && state.role === "candidate") onVote(node, src);
    if (body.type === "entries") onEntries(node, src, body);
    if (body.type === "entries_reply" && state.role === "leader") onEntriesReply(node, src, body);
  }
}

/** @param {Node} node */
function campaign(node) {
  Object.assign(node.disk, { term: node.disk.term + 1, votedFor: node.id });
  Object.assign(node.state, { role: "candidate", voters: [node.id] });
  const { length } = node.disk.log;
  for (const peer of node.state.peers) {
    send(node, peer, { type: "request_vote", length, lastTerm: termAt(node, length) });
  }
  node.setTimer("election");
}

/** @type {Step} */
function onRequestVote(node, src, body) {
  const { length } = node.disk.log;
  const lastTerm = termAt(node, length);
  const isUpToDate = body.lastTerm > lastTerm || (body.lastTerm === lastTerm && body.length >= length);
  if (!isUpToDate || (node.disk.votedFor ?? src) !== src) return;
  node.disk.votedFor = src;
  send(node, src, { type: "vote" });
}

/** @type {(node: Node, voter: string) => void} */
function onVote(node, voter) {
  const { state } = node;
  if (!state.voters.includes(voter)) state.voters.push(voter);
  if (state.voters.length * 2 <= state.peers.length + 1) return;
  Object.assign(state, { role: "leader", next: {}, match: {} });
  for (const peer of state.peers) state.next[peer] = node.disk.log.length;
  replicate(node);
}

/** @type {(node: Node, peers?: string[]) => void} */
function replicate(node, peers = node.state.peers) {
  for (const peer of peers) {
    const start = node.state.next[peer];
    const entries = node.disk.log.slice(start);
    send(node, peer, {
      type: "entries",
      start,
      lastTerm: termAt(node, start),
      entries,
      commit: node.state.commit,
    });
  }
  node.setTimer("heartbeat");
}

/** @type {Step} */
function onEntries(node, src, body) {
  const { log } = node.disk;
  node.state.role = "follower";
  node.setTimer("election");
  if (body.start > log.length || termAt(node, body.start) !== body.lastTerm) {
    send(node, src, { type: "entries_reply", ok: false, end: Math.min(body.start - 1, log.length) });
    return;
  }
  let end = body.start;
  for (const entry of body.entries) {
    if (log[end]?.term !== entry.term) log.splice(end, log.length, entry);
    end += 1;
  }
  commit(node, Math.min(body.commit, end));
  send(node, src, { type: "entries_reply", ok: true, end });
}

/** @type {Step} */
function onEntriesReply(node, src, body) {
  const { next, match, peers } = node.state;
  next[src] = Math.max(match[src] ?? 0, body.end);
  if (!body.ok) {
    replicate(node, [src]);
    return;
  }
  match[src] = next[src];
  const copies = 1 + Object.values(match).filter((end) => end >= body.end).length;
  if (copies * 2 > peers.length + 1 && termAt(node, body.end) === node.disk.term) commit(node, body.end);
}

/** @type {(node: Node, end: number) => void} */
function commit(node, end) {
  const { data, sessions, role } = node.state;
  for (const { client, request } of node.disk.log.slice(node.state.commit, end)) {
    node.state.commit += 1;
    if (request.msg_id > (sessions[client]?.in_reply_to ?? 0)) sessions[client] = execute(data, request);
    if (role === "leader") node.send(client, sessions[client]);
  }
}

/**
 * Returns the term of the last of the first `length` entries.
 * @type {(node: Node, length: number) => number}
 */
function termAt(node, length) {
  return node.disk.log[length - 1]?.term ?? 0;
}

/** @type {(node: Node, peer: string, body: object) => void} */
function send(node, peer, body) {
  node.send(peer, { ...body, term: node.disk.term });
}

run(step);
