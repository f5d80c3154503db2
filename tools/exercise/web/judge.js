// Runs the worker in a sandboxed frame, which has no origin and no network, and ends it if the solution hangs.

/** @import { Job, Message, Outcome, Position, Progress, Report } from "./protocol.js" */
/** @typedef {{ signal?: AbortSignal, onProgress?: (progress: Progress) => void }} Observer */

/** Maximum time for a call of the solution. */
const CALL_SECONDS_MAX = 5;
/** Maximum time without a message, before the calls are watched one by one. */
const SILENCE_SECONDS_MAX = 2;
const TOO_SLOW = `within ${CALL_SECONDS_MAX} seconds. Does it have an endless loop?`;

/** @type {[script: ArrayBuffer, module: ArrayBuffer] | undefined} */
let files;

/** @param {string} address */
export async function download(address) {
  const response = await fetch(address).catch(() => null);
  if (!response?.ok) throw new Error(`${address} didn't load. Check the connection, and reload the page.`);
  return response;
}

export async function loadCatalog() {
  const end = await attempt(undefined, {});
  if (end.kind !== "catalog") throw new Error(`The judge didn't start: ${end.value}`);
  return end.value;
}

/**
 * Returns the report, or throws an error for the learner.
 *
 * A message for every call would be slow. But the judge is deterministic: if the worker falls silent, a second attempt
 * finds the call that hangs, and a third one fails that call, which gives a counterexample.
 * @type {(job: Job, observer: Observer) => Promise<Report>}
 */
export async function judge(job, observer) {
  const error = `The program didn't answer ${TOO_SLOW}`;
  let end = await attempt(job, observer);
  if (end.kind === "called") end = await attempt({ ...job, watched: end.value }, observer);
  if (end.kind === "calling") {
    if (end.value === 0) throw new Error(`The program didn't start ${TOO_SLOW}`);
    end = await attempt({ ...job, watched: 0, hang: { call: end.value, error } }, observer);
  }
  if (end.kind === "report") return end.value;
  throw new Error(end.kind === "error" ? end.value : error);
}

/**
 * Runs a new worker. Returns its outcome, or its last position if it falls silent.
 * @type {(job: Job | undefined, observer: Observer) => Promise<Outcome | Position>}
 */
async function attempt(job, { signal, onProgress }) {
  const bytes = async (/** @type {string} */ name) => (await download(name)).arrayBuffer();
  files ??= await Promise.all([bytes("worker.js"), bytes("judge.wasm")]);
  signal?.throwIfAborted();
  const [script, module] = files;
  const { port1, port2 } = new MessageChannel();
  const frame = Object.assign(document.createElement("iframe"), { hidden: true, src: "sandbox.html" });
  frame.sandbox.add("allow-scripts");
  frame.onload = () => frame.contentWindow?.postMessage({ script, module, job }, "*", [port2]);
  document.body.append(frame);
  let timer = 0;
  return new Promise((resolve, reject) => {
    const limits = {
      calling: CALL_SECONDS_MAX,
      called: job?.watched === undefined ? SILENCE_SECONDS_MAX : Infinity,
    };
    /** @type {Position | undefined} */
    let position;
    // Unlike a clock, a counter stands still while the computer sleeps.
    let seconds = 0;
    timer = setInterval(() => position && ++seconds > limits[position.kind] && resolve(position), 1000);
    signal?.addEventListener("abort", () => reject(signal.reason));
    port1.onmessage = (/** @type {MessageEvent<Message>} */ { data }) => {
      seconds = 0;
      if (data.kind === "progress") onProgress?.(data.value);
      else if (data.kind === "calling" || data.kind === "called") position = data;
      else resolve(data);
    };
  }).finally(() => {
    clearInterval(timer);
    port1.close();
    // The worker ends with its frame.
    frame.remove();
  });
}
