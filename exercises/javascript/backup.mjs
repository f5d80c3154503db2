// Primary and backup, by copying state. The primary executes a request at once, and sends its whole store to the
// backup. Replies wait until the backup has that version.

import { execute, run } from "./node.mjs";

/** @import { Node, Step } from "./node.mjs" */

/** @type {Step} */
function step(node, src, body) {
  if (body.type === "init") node.state = { view: { number: 0 }, ready: 0, store: { data: {}, sessions: {} } };
  const { state } = node;
  const { view, store } = state;
  if (body.type === "init" || body.type === "timer") {
    node.send("views", { type: "ping", ready: state.ready });
    node.setTimer("ping");
    if (view.primary === node.id && state.ready < view.number) copy(node);
  } else if (body.type === "view" && body.number > view.number) {
    // Versions count within a view. `waiting` has the version that each client's reply waits for.
    Object.assign(state, { view: body, version: body.primary === node.id ? 1 : 0, waiting: {} });
    if (body.primary === node.id) copy(node);
  } else if (["read", "append"].includes(body.type) && view.primary === node.id) {
    if (body.msg_id > (store.sessions[src]?.in_reply_to ?? 0))
      store.sessions[src] = execute(store.data, body);
    state.version += 1;
    state.waiting[src] = state.version;
    copy(node);
  } else if (body.type === "copy" && body.view === view.number) {
    if (body.version > state.version) Object.assign(state, { store: body.store, version: body.version });
    node.send(src, { type: "copy_ok", view: body.view, version: body.version });
  } else if (body.type === "copy_ok" && body.view === view.number) {
    release(node, body.version);
  }
}

/** @param {Node} node */
function copy(node) {
  const { view, version, store } = node.state;
  if (view.backup) node.send(view.backup, { type: "copy", view: view.number, version, store });
  else release(node, version);
}

/** @type {(node: Node, version: number) => void} */
function release(node, version) {
  const { view, waiting, store } = node.state;
  node.state.ready = view.number;
  for (const client of Object.keys(waiting)) {
    if (waiting[client] > version) continue;
    node.send(client, store.sessions[client]);
    delete waiting[client];
  }
}

run(step);
