// The page's connection to the engine under `cargo lab`: each request is a POST to the server.

const KEY = "synod-lab/key";
/** The key to the attached program, or null. */
const key = takeKey();

/**
 * Returns the engine's response. Rejects with a message for the user if there is none.
 * @param {{ op: string }} request
 * @returns {Promise<any>}
 */
export async function ask(request) {
  const { ok, text } = await post(JSON.stringify(request)).catch(() => {
    throw new Error("The laboratory's server doesn't answer. Start `cargo lab` again.");
  });
  if (!ok) throw new Error(text);
  return request.op === "catalog" ? { ...JSON.parse(text), attached: key !== null } : JSON.parse(text);
}

/** @param {string} body */
async function post(body) {
  const headers = { "content-type": "application/json", ...(key === null ? {} : { "lab-key": key }) };
  const response = await fetch(new URL("answer", import.meta.url), { method: "POST", headers, body });
  if (response.status === 403) sessionStorage.removeItem(KEY);
  return { ok: response.ok, text: await response.text() };
}

/** Moves the key from the address to the storage of this tab, so that no link has it. */
function takeKey() {
  const given = new URLSearchParams(location.search).get("key");
  if (given) history.replaceState(history.state, "", location.pathname + location.hash);
  try {
    if (given) sessionStorage.setItem(KEY, given);
    return sessionStorage.getItem(KEY);
  } catch {
    return given;
  }
}
