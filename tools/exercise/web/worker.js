// The worker that runs the judge's WebAssembly and the learner's solution. It can't load files, so it imports nothing.

/** @import { Job, Message, Source } from "./protocol.js" */

/** Maximum number of characters in the log of a step, and in an exception's message. */
const TEXT_MAX = 4000;
/** Maximum number of lines in a stack trace. */
const FRAMES_MAX = 8;
/** Maximum time between two reports of the position, while calls return. */
const HEARTBEAT_MS = 100;

/** @type {(message: Message) => void} */
let post;
let log = "";

self.onmessage = async ({ data: { module, job }, ports: [port] }) => {
  post = (message) => port.postMessage(message);
  try {
    await run(module, job);
  } catch (error) {
    const isTrap = error instanceof WebAssembly.RuntimeError;
    post({ kind: "error", value: isTrap ? "The judge ran out of memory." : Object(error).message });
  }
};

/**
 * Judges a job. Without one, sends the catalog.
 * @type {(module: ArrayBuffer, job?: Job) => Promise<void>}
 */
async function run(module, job) {
  const [encoder, decoder] = [new TextEncoder(), new TextDecoder()];
  let reply = new Uint8Array();
  const host = {
    host_ask(/** @type {number} */ address, /** @type {number} */ length) {
      const message = JSON.parse(decoder.decode(new Uint8Array(memory.buffer, address, length)));
      let value = null;
      if (message.kind === "call") value = call?.(message.value);
      else if (message.kind === "job") value = [job?.exercise, job?.earlier, job?.choices];
      else post(message);
      reply = encoder.encode(JSON.stringify(value));
      return reply.length;
    },
    host_reply: (/** @type {number} */ address) => new Uint8Array(memory.buffer).set(reply, address),
  };
  const { exports } = (await WebAssembly.instantiate(module, { host })).instance;
  const memory = /** @type {WebAssembly.Memory} */ (exports.memory);
  const call = job && watch(job, await load(job.source));
  /** @type {() => void} */ (job ? exports.exercise_judge : exports.exercise_catalog)();
}

/**
 * Counts the calls and reports the position, so that the page can find a call that hangs.
 * @type {(job: Job, call: (request: string) => object) => (request: string) => object}
 */
function watch({ watched = Infinity, hang }, call) {
  let count = 0;
  let reported = 0;
  return (request) => {
    count += 1;
    if (count === hang?.call) return { Err: hang.error };
    if (count >= watched) post({ kind: "calling", value: count });
    const result = call(request);
    if (count >= watched || performance.now() - reported > HEARTBEAT_MS) {
      post({ kind: "called", value: count });
      reported = performance.now();
    }
    return result;
  };
}

/**
 * Loads a solution as a module, as Node.js loads the downloaded file. Returns a function that answers a request.
 * @param {Source} source
 */
async function load({ given, own }) {
  // The learner's text comes last, so that an open bracket or comment swallows nothing.
  const before = `export default (line) => respond(step, line);\n${given}\n`;
  const url = URL.createObjectURL(new Blob([before, own], { type: "text/javascript" }));
  const offset = before.split("\n").length - 1;
  Object.assign(console, { log: print, info: print, debug: print, warn: print, error: print });
  Object.assign(console, { dir: print, table: print, trace: print });
  post({ kind: "calling", value: 0 });
  const { default: answer } = await import(url).catch((error) => {
    const line = lineOf(error) - offset;
    throw new Error(`The program didn't start: ${cut(show(error))}${line > 0 ? `\n  at line ${line}` : ""}`);
  });
  post({ kind: "called", value: 0 });
  return (/** @type {string} */ request) => {
    log = "";
    try {
      return { Ok: [answer(request), cut(log)] };
    } catch (error) {
      const lines = [cut(show(error)), ...frames(error, url, offset), log && `It printed: ${cut(log)}`];
      return { Err: `The program threw an exception: ${lines.join("\n").trimEnd()}` };
    }
  };
}

/**
 * Returns the line of an error. Chromium reveals that of a syntax error only in an event.
 * @param {unknown} error
 */
function lineOf(error) {
  let line = 0;
  self.onerror = (_message, _file, number = 0) => {
    line = number;
    return true;
  };
  reportError(error);
  return Object(error).lineNumber ?? line;
}

/**
 * Returns the learner's part of a stack trace, with the editor's line numbers.
 * @type {(error: unknown, url: string, offset: number) => string[]}
 */
function frames(error, url, offset) {
  const found = String(Object(error).stack)
    .split("\n")
    .flatMap((frame) => {
      const [caller, place] = frame.split(`${url}:`);
      const line = Number.parseInt(place, 10) - offset;
      const name = caller.replace(/^\s*at |\s*[(@]$/g, "");
      return line > 0 ? [`  at line ${line}${name && `, in ${name}`}`] : [];
    });
  return found.slice(0, FRAMES_MAX);
}

/** @param {unknown[]} values */
function print(...values) {
  if (log.length <= TEXT_MAX) log += `${values.map(show).join(" ")}\n`;
}

/** @param {unknown} value */
function show(value) {
  try {
    if (typeof value !== "object" || value instanceof Error) return String(value);
    return JSON.stringify(value, (_, part) =>
      part instanceof Set || part instanceof Map ? [...part] : part,
    );
  } catch {
    return "[an object that isn't JSON]";
  }
}

/**
 * Shortens a text, and replaces halves of characters, which Rust refuses.
 * @param {string} text
 */
const cut = (text) =>
  (text.length > TEXT_MAX ? `${text.slice(0, TEXT_MAX)}…` : text).replace(/\p{Cs}/gu, "�");
