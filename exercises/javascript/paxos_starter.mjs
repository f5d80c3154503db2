// One decision. Here each node decides alone, for the first value that it sees. Make the nodes agree.

import { run } from "./node.mjs";

/** @import { Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  if (body.type === "init") {
    node.state.nodes = body.node_ids;
  } else if (body.type === "propose") {
    node.disk.value ??= body.value;
    node.send(src, { type: "propose_ok", value: node.disk.value, in_reply_to: body.msg_id });
  }
}

run(step);
