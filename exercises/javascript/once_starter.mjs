// Exactly once. This client sends each request only once, and this server executes whatever arrives.
// Let the client retry, and let the server recognize a retry.

import { execute, run } from "./node.mjs";

/** @import { Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  const isRequest = body.type === "read" || body.type === "append";
  if (body.type === "init") {
    node.disk.data ??= {};
  } else if (isRequest && node.id === "n1") {
    node.send(src, execute(node.disk.data, body));
  } else if (isRequest) {
    node.state.application = src;
    node.send("n1", body);
  } else if (body.type === "read_ok" || body.type === "append_ok") {
    node.send(node.state.application, body);
  }
}

run(step);
