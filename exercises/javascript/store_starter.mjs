// A replicated store. Here each node has a store of its own. Make all nodes execute the same requests in the
// same order.

import { execute, run } from "./node.mjs";

/** @import { Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  if (body.type === "init") {
    node.state = { nodes: body.node_ids, data: {} };
  } else if (["read", "append", "write", "cas"].includes(body.type)) {
    node.send(src, execute(node.state.data, body));
  }
}

run(step);
