// Two-phase commit. This coordinator has only one phase: it tells both groups to change their balances.

import { run } from "./node.mjs";

/** @import { Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  if (body.type === "init") {
    node.state.owners = body.owners;
    if (node.id !== "coord") node.disk.balance ??= 100;
  } else if (body.type === "transfer") {
    node.send(node.state.owners[body.from], { type: "add", amount: -body.amount });
    node.send(node.state.owners[body.to], { type: "add", amount: body.amount });
    node.send(src, { type: "transfer_ok", in_reply_to: body.msg_id });
  } else if (body.type === "add") {
    node.disk.balance += body.amount;
  } else if (body.type === "read") {
    node.send(src, { type: "read_ok", value: node.disk.balance, in_reply_to: body.msg_id });
  }
}

run(step);
