// Requests to `kvctl console`. Each one carries the key that came with the address of the page.

const KEY = "synod-key";
/** How long the console may be silent. It sends a picture at least once a second. */
const SILENCE_MS = 5000;
/** Maximum length of a line, in characters. */
const LINE_MAX = 16 << 20;

/** The console answered, but refused. */
export class Refused extends Error {
  status = 0;
}

/**
 * Moves the key from the address to the storage of this tab, so that neither the history of the browser nor a
 * copied address contains it.
 */
export function takeKey() {
  const parts = location.hash.slice(1).split("&");
  const key = parts.find((part) => part.startsWith("k="));
  if (key === undefined) return;
  sessionStorage.setItem(KEY, key.slice(2));
  history.replaceState(null, "", `#${parts.filter((part) => part !== key).join("&")}`);
}

/**
 * @param {string} path
 * @param {RequestInit} [options]
 */
export async function ask(path, options = {}) {
  const headers = { Authorization: `Bearer ${sessionStorage.getItem(KEY) ?? ""}`, ...options.headers };
  const response = await fetch(path, { cache: "no-store", ...options, headers });
  if (response.ok) return response;
  const { error } = await response.json().catch(() => ({}));
  throw Object.assign(new Refused(error ?? response.statusText), { status: response.status });
}

/**
 * Why a request failed, for people.
 * @param {unknown} error
 */
export const reason = (error) => {
  const text = error instanceof Refused ? error.message : "The console doesn’t answer.";
  return text.charAt(0).toUpperCase() + text.slice(1);
};

/** @param {string} path */
export const get = async (path) => (await ask(path, { signal: AbortSignal.timeout(SILENCE_MS) })).json();

/**
 * @param {string} path
 * @param {unknown} body
 */
export async function post(path, body) {
  const headers = { "Content-Type": "application/json" };
  return (await ask(path, { method: "POST", headers, body: JSON.stringify(body) })).json();
}

/**
 * Follows a stream of JSON lines until it ends. If several lines arrive at once, only the last one counts.
 * @template T
 * @param {string} path
 * @param {AbortController} abort
 * @param {(value: T) => Promise<void>} take The next line is read when this is done.
 */
export async function follow(path, abort, take) {
  /** @template A @param {Promise<A>} answer */
  const soon = (answer) => {
    const timer = setTimeout(() => abort.abort(), SILENCE_MS);
    return answer.finally(() => clearTimeout(timer));
  };
  const { body } = await soon(ask(path, { signal: abort.signal }));
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  while (reader) {
    const { done, value } = await soon(reader.read());
    if (done) return;
    rest += value;
    if (rest.length > LINE_MAX) throw new Error("a line of the stream is too long");
    const end = rest.lastIndexOf("\n");
    if (end < 0) continue;
    const line = rest.slice(rest.lastIndexOf("\n", end - 1) + 1, end);
    rest = rest.slice(end + 1);
    if (line.trim()) await take(JSON.parse(line));
  }
}
