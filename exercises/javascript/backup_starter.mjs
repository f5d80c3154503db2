// Primary and backup. These servers follow the views, but the primary executes every retry, and tells its backup
// nothing.

import { execute, run } from "./node.mjs";

/** @import { Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  if (body.type === "init") node.state = { view: { number: 0, primary: null, backup: null }, data: {} };
  if (body.type === "init" || body.type === "timer") {
    node.send("views", { type: "ping", ready: node.state.view.number });
    node.setTimer("ping");
  } else if (body.type === "view" && body.number > node.state.view.number) {
    node.state.view = body;
  } else if (["read", "append"].includes(body.type) && node.state.view.primary === node.id) {
    node.send(src, execute(node.state.data, body));
  }
}

run(step);
