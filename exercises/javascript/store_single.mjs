// A replicated store, with Raft in the names of its paper. A leader begins with a no-op, and sends one entry per
// message. Followers forward requests, and a leader replies only to the clients that have asked it.

import { execute, run } from "./node.mjs";

/** @import { Node, Step } from "./node.mjs" */

/** @type {Record<string, Step>} */
const handlers = {
  init(node, _, { node_ids }) {
    const others = node_ids.filter((/** @type {string} */ name) => name !== node.id);
    node.state = { others, status: "follower", commitIndex: 0, kv: {}, replies: {}, waiting: {} };
    node.disk = { currentTerm: 0, votedFor: null, log: [], ...node.disk };
    node.setTimer("election");
  },

  timer(node, _, { name }) {
    const isLeader = node.state.status === "leader";
    if (name === "heartbeat" && isLeader) sendHeartbeats(node);
    if (name === "election" && !isLeader) startElection(node);
  },

  Forward(node, _, { client, command }) {
    const { state, disk } = node;
    if (state.status !== "leader") return;
    if (command.msg_id <= state.replies[client]?.in_reply_to) {
      node.send(client, state.replies[client]);
      return;
    }
    if (command.msg_id <= state.waiting[client]) return;
    state.waiting[client] = command.msg_id;
    disk.log.push({ term: disk.currentTerm, client, command });
    for (const peer of state.others) {
      if (state.nextIndex[peer] === disk.log.length) sendEntry(node, peer);
    }
  },

  RequestVote(node, src, { term, lastLogIndex, lastLogTerm }) {
    const { disk } = node;
    const lead = lastLogTerm - termAt(node, disk.log.length) || lastLogIndex - disk.log.length;
    const voteGranted = term === disk.currentTerm && lead >= 0 && (disk.votedFor ?? src) === src;
    if (voteGranted) {
      disk.votedFor = src;
      node.setTimer("election");
    }
    send(node, src, { type: "RequestVoteReply", voteGranted });
  },

  RequestVoteReply(node, src, { term, voteGranted }) {
    const { state, disk } = node;
    if (state.status !== "candidate" || term !== disk.currentTerm || !voteGranted) return;
    if (!state.votes.includes(src)) state.votes.push(src);
    if (!isMajority(node, state.votes.length)) return;
    Object.assign(state, { status: "leader", waiting: {}, nextIndex: {} });
    state.matchIndex = {};
    disk.log.push({ term });
    for (const peer of state.others) state.nextIndex[peer] = disk.log.length;
    sendHeartbeats(node);
  },

  AppendEntry(node, src, { term, prevLogIndex, prevLogTerm, entry, leaderCommit }) {
    const { log, currentTerm } = node.disk;
    if (term === currentTerm) follow(node, src);
    const success = term === currentTerm && termAt(node, prevLogIndex) === prevLogTerm;
    const index = success && entry ? prevLogIndex + 1 : prevLogIndex;
    if (success) {
      if (entry && termAt(node, index) !== entry.term) log.splice(prevLogIndex, log.length, entry);
      apply(node, Math.min(leaderCommit, index));
    }
    send(node, src, { type: "AppendEntryReply", success, index });
  },

  AppendEntryReply(node, src, { term, success, index }) {
    const { state, disk } = node;
    if (state.status !== "leader" || term !== disk.currentTerm) return;
    const before = state.nextIndex[src];
    if (success) {
      state.matchIndex[src] = Math.max(state.matchIndex[src] ?? 0, index);
      state.nextIndex[src] = Math.max(before, index + 1);
      const copies = 1 + Object.values(state.matchIndex).filter((match) => match >= index).length;
      if (isMajority(node, copies) && termAt(node, index) === disk.currentTerm) apply(node, index);
    } else if (index === before - 1) {
      state.nextIndex[src] = Math.max(1, index);
    }
    if (state.nextIndex[src] !== before && state.nextIndex[src] <= disk.log.length) sendEntry(node, src);
  },
};

/** @type {Step} */
function step(node, src, body) {
  if (body.term > node.disk.currentTerm) {
    Object.assign(node.disk, { currentTerm: body.term, votedFor: null });
    follow(node, null);
  }
  if (body.type in handlers) {
    handlers[body.type](node, src, body);
    return;
  }
  const forward = { type: "Forward", client: src, command: body };
  if (node.state.leaderId) node.send(node.state.leaderId, forward);
  else handlers.Forward(node, src, forward);
}

/** @type {(node: Node, leaderId: string | null) => void} */
function follow(node, leaderId) {
  Object.assign(node.state, { status: "follower", leaderId, waiting: {} });
  node.setTimer("election");
}

/** @param {Node} node */
function startElection(node) {
  Object.assign(node.disk, { currentTerm: node.disk.currentTerm + 1, votedFor: node.id });
  Object.assign(node.state, { status: "candidate", leaderId: null, votes: [node.id] });
  const lastLogIndex = node.disk.log.length;
  for (const peer of node.state.others) {
    send(node, peer, { type: "RequestVote", lastLogIndex, lastLogTerm: termAt(node, lastLogIndex) });
  }
  node.setTimer("election");
}

/** @param {Node} node */
function sendHeartbeats(node) {
  for (const peer of node.state.others) sendEntry(node, peer);
  node.setTimer("heartbeat");
}

/** @type {(node: Node, peer: string) => void} */
function sendEntry(node, peer) {
  const prevLogIndex = node.state.nextIndex[peer] - 1;
  send(node, peer, {
    type: "AppendEntry",
    prevLogIndex,
    prevLogTerm: termAt(node, prevLogIndex),
    entry: node.disk.log[prevLogIndex],
    leaderCommit: node.state.commitIndex,
  });
}

/** @type {(node: Node, index: number) => void} */
function apply(node, index) {
  const { kv, replies, waiting } = node.state;
  for (const { client, command } of node.disk.log.slice(node.state.commitIndex, index)) {
    node.state.commitIndex += 1;
    if (!command) continue;
    if (command.msg_id > (replies[client]?.in_reply_to ?? 0)) replies[client] = execute(kv, command);
    if (waiting[client] === command.msg_id) node.send(client, replies[client]);
  }
}

/** @type {(node: Node, index: number) => number} */
function termAt(node, index) {
  return index === 0 ? 0 : (node.disk.log[index - 1]?.term ?? -1);
}

/** @type {(node: Node, count: number) => boolean} */
function isMajority(node, count) {
  return count * 2 > node.state.others.length + 1;
}

/** @type {(node: Node, peer: string, body: object) => void} */
function send(node, peer, body) {
  node.send(peer, { ...body, term: node.disk.currentTerm });
}

run(step);
