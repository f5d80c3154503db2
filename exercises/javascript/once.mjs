// Exactly once, with idempotency keys: the server keeps a log of all requests, each with a unique key.

import { execute, run } from "./node.mjs";

/** @import { Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  if (node.id === "n1") server(node, src, body);
  else client(node, src, body);
}

/** @type {Step} */
function client(node, src, body) {
  if (body.type === "read" || body.type === "append") node.state = { application: src, request: body };
  const { application, request } = node.state;
  if (!request) return;
  if (src !== "n1") {
    node.send("n1", request);
    node.setTimer("retry");
  } else if (body.in_reply_to === request.msg_id) {
    node.send(application, body);
    node.state = {};
  }
}

/** @type {Step} */
function server(node, src, body) {
  if (body.type === "init") {
    node.disk.log ??= {};
    node.state = { data: {}, replies: {} };
    for (const [key, request] of Object.entries(node.disk.log)) {
      node.state.replies[key] = execute(node.state.data, request);
    }
    return;
  }
  const key = `${src}/${body.msg_id}`;
  node.disk.log[key] ??= body;
  node.state.replies[key] ??= execute(node.state.data, body);
  node.send(src, node.state.replies[key]);
}

run(step);
