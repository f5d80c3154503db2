// Two-phase commit, driven by the coordinator. It runs one numbered transaction at a time, and repeats each phase
// until both groups have answered.

import { run } from "./node.mjs";

/** @import { Node, Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  if (node.id === "coord") coordinator(node, src, body);
  else participant(node, src, body);
}

/** @type {Step} */
function coordinator(node, src, body) {
  if (body.type === "init")
    node.disk = { owners: body.owners, number: 0, txn: null, replies: {}, ...node.disk };
  const { disk, state } = node;
  if (body.type === "transfer") {
    if (body.msg_id <= (disk.replies[src]?.in_reply_to ?? 0)) {
      node.send(src, disk.replies[src]);
    } else if (!disk.txn) {
      disk.number += 1;
      disk.txn = { client: src, request: body };
      beginPhase(node, "prepare");
    }
  } else if (disk.txn && (body.type === "init" || body.type === "timer")) {
    beginPhase(node, disk.txn.phase);
  } else if (disk.txn && body.number === disk.number && body.type === `${disk.txn.phase}_reply`) {
    state.answers[src] = body.ok;
    const answers = Object.values(state.answers);
    if (answers.length < 2) return;
    if (disk.txn.phase === "prepare") decide(node, answers.every(Boolean));
    else disk.txn = null;
  }
}

/** @type {(node: Node, commits: boolean) => void} */
function decide(node, commits) {
  const { client, request } = node.disk.txn;
  const reply = commits ? { type: "transfer_ok" } : { type: "error", code: 14 };
  node.disk.replies[client] = { ...reply, in_reply_to: request.msg_id };
  node.send(client, node.disk.replies[client]);
  beginPhase(node, commits ? "commit" : "abort");
}

/** @type {(node: Node, phase: string) => void} */
function beginPhase(node, phase) {
  const { owners, number, txn } = node.disk;
  txn.phase = phase;
  node.state.answers = {};
  node.send(owners[txn.request.from], { type: phase, number, change: -txn.request.amount });
  node.send(owners[txn.request.to], { type: phase, number, change: txn.request.amount });
  node.setTimer("resend");
}

/** @type {Step} */
function participant(node, src, body) {
  const { disk } = node;
  if (body.type === "init") {
    node.disk = { balance: 100, finished: 0, ...disk };
  } else if (body.type === "read") {
    if (!disk.isLocked) node.send(src, { type: "read_ok", value: disk.balance, in_reply_to: body.msg_id });
  } else {
    if (body.number > disk.finished) {
      disk.isLocked = body.type === "prepare" && disk.balance + body.change >= 0;
      if (body.type === "commit") disk.balance += body.change;
      if (body.type !== "prepare") disk.finished = body.number;
    }
    node.send(src, { type: `${body.type}_reply`, number: body.number, ok: Boolean(disk.isLocked) });
  }
}

run(step);
