// Moving a shard. These groups follow the configurations, but a shard arrives empty, and retries run twice.

import { execute, run } from "./node.mjs";

/** @import { Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  if (body.type === "init")
    node.disk = { config: { number: 1, owners: body.owners }, data: {}, ...node.disk };
  const { config, data } = node.disk;
  if (body.type === "init" || body.type === "timer") {
    node.send("master", { type: "query", number: config.number + 1 });
    node.setTimer("poll");
  } else if (body.type === "config" && body.number === config.number + 1) {
    node.disk.config = body;
  } else if (["read", "append"].includes(body.type) && config.owners[body.key] === node.id) {
    node.send(src, execute(data, body));
  }
}

run(step);
