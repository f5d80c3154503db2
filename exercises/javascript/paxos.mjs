// One decision, with Paxos. A timer begins new ballots, and the winner announces the chosen value to everybody.
// Ballots are numbers: n1 uses 11, 21, 31 and so on.

import { run } from "./node.mjs";

/** @import { Node, Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  const { state, disk } = node;
  if (body.type === "init") {
    Object.assign(state, { nodes: body.node_ids, clients: {} });
    disk.promised ??= 0;
  } else if (body.type === "propose") {
    state.clients[src] = body.msg_id;
    state.value ??= body.value;
    if (!state.ballot && !state.chosen) beginBallot(node);
  } else if (body.type === "timer") {
    if (!state.chosen) beginBallot(node);
  } else if (body.type === "chosen") {
    state.chosen = body.value;
  } else if (body.type === "prepare" || body.type === "accept") {
    acceptor(node, src, body);
  } else if (body.ballot === state.ballot) {
    proposer(node, src, body);
  }
  if (!state.chosen) return;
  for (const [client, id] of Object.entries(state.clients)) {
    node.send(client, { type: "propose_ok", value: state.chosen, in_reply_to: id });
  }
  state.clients = {};
}

/** @param {Node} node */
function beginBallot(node) {
  const ballot = (Math.floor(node.disk.promised / 10) + 1) * 10 + node.state.nodes.indexOf(node.id) + 1;
  node.disk.promised = ballot;
  Object.assign(node.state, { ballot, awaited: "promise", senders: [], highest: 0 });
  broadcast(node, { type: "prepare", ballot });
  node.setTimer("retry");
}

/** @type {Step} */
function acceptor(node, src, body) {
  const { type, ballot, value } = body;
  if (type === "prepare" && ballot >= node.disk.promised) {
    node.disk.promised = ballot;
    node.send(src, { type: "promise", ballot, vote: node.disk.vote });
  } else if (type === "accept" && ballot >= node.disk.promised) {
    node.disk = { promised: ballot, vote: { ballot, value } };
    node.send(src, { type: "accepted", ballot });
  }
}

/** @type {Step} */
function proposer(node, src, body) {
  const { state } = node;
  if (body.type !== state.awaited || state.senders.includes(src)) return;
  state.senders.push(src);
  if (body.vote && body.vote.ballot > state.highest) {
    Object.assign(state, { highest: body.vote.ballot, value: body.vote.value });
  }
  if (state.senders.length * 2 <= state.nodes.length) return;
  if (body.type === "promise") {
    Object.assign(state, { awaited: "accepted", senders: [] });
    broadcast(node, { type: "accept", ballot: state.ballot, value: state.value });
  } else {
    Object.assign(state, { awaited: null, chosen: state.value });
    broadcast(node, { type: "chosen", value: state.value });
  }
}

/** @type {(node: Node, body: object) => void} */
function broadcast(node, body) {
  for (const dest of node.state.nodes) node.send(dest, body);
}

run(step);
