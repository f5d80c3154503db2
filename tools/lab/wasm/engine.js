// The page's connection to the engine on the site: a Web Worker answers one request at a time.

/** Maximum time that the engine may compute for a request. Loading and waiting in the queue don't count. */
const SECONDS_MAX = 10;

/** @type {Worker | undefined} */
let worker;
/** @type {Promise<unknown>} Settles when all earlier requests have. */
let queue = Promise.resolve();

/**
 * Returns the engine's response. Rejects with a message for the user if there is none.
 * @param {object} request
 * @returns {Promise<any>}
 */
export async function ask(request) {
  const text = JSON.stringify(request);
  const response = queue.then(() => compute(text));
  queue = response.catch(() => {});
  return JSON.parse(await response);
}

/** @param {string} request */
async function compute(request) {
  worker ??= await start();
  const current = worker;
  let timer;
  /** @type {Promise<never>} */
  const timeout = new Promise((_, reject) => {
    timer = setTimeout(() => {
      stop(current);
      reject(new Error(`The engine was stopped after ${SECONDS_MAX} seconds. Try a shorter script.`));
    }, SECONDS_MAX * 1000);
  });
  current.postMessage(request);
  try {
    return await Promise.race([reply(current), timeout]);
  } finally {
    clearTimeout(timer);
  }
}

async function start() {
  const started = new Worker(new URL("worker.js", import.meta.url), { type: "module" });
  try {
    await reply(started);
    return started;
  } catch (error) {
    stop(started);
    throw error;
  }
}

/**
 * Ends a worker. The next request starts another one.
 * @param {Worker} stopped
 */
function stop(stopped) {
  stopped.terminate();
  worker = undefined;
}

/**
 * Waits for a worker's next message.
 * @param {Worker} from
 * @returns {Promise<string>}
 */
function reply(from) {
  return new Promise((resolve, reject) => {
    from.onmessage = ({ data }) => ("error" in data ? reject(new Error(data.error)) : resolve(data.text));
    from.onerror = () =>
      reject(new Error("The engine didn't load. Check the connection, and reload the page."));
  });
}
