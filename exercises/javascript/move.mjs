// Moving a shard, by pulling: the old owner freezes the shard, and the new one asks until it has it.
// Frozen shards are never deleted. A real system would need one more message for that.

import { execute, run } from "./node.mjs";

/** @import { Node, Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  const { disk } = node;
  if (body.type === "init" && !disk.number) {
    Object.assign(disk, { number: 1, owners: body.owners, shards: {}, frozen: {}, missing: null });
    for (const [key, owner] of Object.entries(body.owners)) {
      if (owner === node.id) disk.shards[key] = { data: {}, sessions: {} };
    }
  }
  if (body.type === "init" || body.type === "timer") {
    node.setTimer("poll");
    poll(node);
  } else if (body.type === "config" && body.number === disk.number + 1 && !disk.missing) {
    reconfigure(node, body.owners);
  } else if (body.type === "pull" && disk.frozen[body.number]) {
    node.send(src, { type: "shard", number: body.number, shard: disk.frozen[body.number] });
  } else if (body.type === "shard" && disk.missing && body.number === disk.number) {
    disk.shards[disk.missing.key] = body.shard;
    disk.missing = null;
    poll(node);
  } else if (["read", "append"].includes(body.type) && disk.shards[body.key]) {
    const { data, sessions } = disk.shards[body.key];
    if (body.msg_id > (sessions[src]?.in_reply_to ?? 0)) sessions[src] = execute(data, body);
    node.send(src, sessions[src]);
  }
}

/** @param {Node} node */
function poll(node) {
  const { missing, number } = node.disk;
  if (missing) node.send(missing.from, { type: "pull", key: missing.key, number });
  else node.send("master", { type: "query", number: number + 1 });
}

/** @type {(node: Node, owners: Record<string, string>) => void} */
function reconfigure(node, owners) {
  const { disk } = node;
  disk.number += 1;
  for (const [key, to] of Object.entries(owners)) {
    const from = disk.owners[key];
    if (from === node.id && to !== node.id) {
      disk.frozen[disk.number] = disk.shards[key];
      delete disk.shards[key];
    } else if (from !== node.id && to === node.id) {
      disk.missing = { key, from };
    }
  }
  disk.owners = owners;
  poll(node);
}

run(step);
