// The page's connection to the engine under `cargo lab`: each request is a POST to the server.

/**
 * Returns the engine's response. Rejects with a message for the user if there is none.
 * @param {object} request
 * @returns {Promise<any>}
 */
export async function ask(request) {
  const { ok, text } = await post(JSON.stringify(request)).catch(() => {
    throw new Error("The laboratory's server doesn't answer. Start `cargo lab` again.");
  });
  if (!ok) throw new Error(text);
  return JSON.parse(text);
}

/** @param {string} body */
async function post(body) {
  const headers = { "content-type": "application/json" };
  const response = await fetch(new URL("answer", import.meta.url), { method: "POST", headers, body });
  return { ok: response.ok, text: await response.text() };
}
