// The judge calls `step` for every event at every node. The code down to `run` is given, and needs no changes.

/** @typedef {Record<string, any>} Json */
/** @typedef {(node: Node, src: string, body: Json) => void} Step */

/** Only `state` and `disk` outlast a step. They travel as JSON, so use objects and arrays, not Map and Set. */
export class Node {
  /** @param {Json} request */
  constructor({ node, state, disk }) {
    /** @type {string} */
    this.id = node;
    /** @type {Json} It is lost in a crash. */
    this.state = state ?? {};
    /** @type {Json} It is saved before the step's messages leave. */
    this.disk = disk ?? {};
    /** @type {Json[]} */
    this.outbox = [];
    /** @type {string[]} */
    this.timers = [];
  }

  /**
   * Sends a copy of `body`, which needs a `type`. Even a message to the node itself can be lost.
   * @type {(dest: string, body: Json) => void}
   */
  send(dest, body) {
    this.outbox.push(JSON.parse(JSON.stringify({ dest, body })));
  }

  /**
   * Asks for one event `{ type: "timer", name }`, which may come at any time.
   * @param {string} name
   */
  setTimer(name) {
    this.timers.push(name);
  }
}

/**
 * Runs a client's read, append, write or cas on `data`, and returns the reply.
 * @type {(data: Json, request: Json) => Json}
 */
export function execute(data, { type, key, value, from, to, msg_id }) {
  const old = data[key] ?? "";
  if (type === "cas" && old !== from) return { type: "error", code: 22, in_reply_to: msg_id };
  if (type === "append") data[key] = old + value;
  else if (type !== "read") data[key] = type === "cas" ? to : value;
  return { type: `${type}_ok`, value: data[key] ?? "", in_reply_to: msg_id };
}

/** @type {(step: Step, line: string) => string} */
export function respond(step, line) {
  const request = JSON.parse(line);
  const node = new Node(request);
  if (step.constructor !== Function) throw new Error("`step` must be a plain function, without `async`");
  step(node, request.event.src ?? "", request.event.body);
  return JSON.stringify({ state: node.state, disk: node.disk, send: node.outbox, timers: node.timers });
}

/**
 * Answers the judge. To debug, use `console.error`: the text appears in the report.
 * @param {Step} step
 */
export function run(step) {
  const { stdin, stdout } = /** @type {any} */ (globalThis).process;
  let rest = "";
  stdin.setEncoding("utf8").on("data", (/** @type {string} */ text) => {
    const lines = (rest + text).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) stdout.write(`${respond(step, line)}\n`);
  });
}
