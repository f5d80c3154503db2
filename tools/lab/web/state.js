// The state of the page, and the queue of its actions. Actions run one at a time, so each one sees the result of those
// before it.

import { ask } from "./engine.js";

/** @import { Catalog, Frame, Lesson, Request, Script, View } from "./protocol.js" */
/** @import { Session } from "./session.js" */

/**
 * An open session.
 * @typedef {object} Bench
 * @property {Session} session
 * @property {Lesson | null} lesson
 * @property {View} view The picture of the present step.
 * @property {{ leaf: number, view: View }} [other] The branch that the present one is compared with.
 * @property {string[]} [help] The list of commands, while it replaces the output.
 * @property {boolean} [isForking] Whether the timeline shows where the next move will start a branch.
 * @property {boolean} [isEditing]
 * @property {boolean} [isPlaying] Whether a solution is being played.
 * @property {number} [hint] The section whose hint is open.
 */

export const state = {
  /** @type {Catalog | null} */
  catalog: null,
  /** @type {Bench | null} */
  bench: null,
  /** @type {"open" | "bugs" | "properties" | "link" | "keys" | null} */
  dialog: null,
  /** Why the last action failed. */
  notice: "",
  /** The last link that was made, and whether it is on the clipboard. */
  link: { url: "", isCopied: false },
  /** The words that the names of the listed golden scripts must contain. */
  filter: "",
  /** Whether the messages are a list instead of a diagram. */
  asText: false,
  /** Whether lessons show all controls. */
  hasDebugger: false,
};

/**
 * Returns the seeded bugs of a session's world.
 * @param {Bench} bench
 */
export const bugsOf = ({ session }) =>
  state.catalog?.bugs.filter(({ world }) => world === session.world) ?? [];

/** The page draws itself when this sends `change`. */
export const changes = new EventTarget();

/** @param {Partial<typeof state>} [fields] */
export function change(fields) {
  Object.assign(state, fields);
  changes.dispatchEvent(new Event("change"));
}

let queue = Promise.resolve();
let unfinished = 0;

/** Returns the number of actions that are running or waiting. */
export const backlog = () => unfinished;

/**
 * Runs an action after all earlier ones. If it fails, the page shows why.
 * @param {() => unknown} action
 */
export function enqueue(action) {
  unfinished += 1;
  state.notice = "";
  document.body.classList.add("busy");
  queue = queue.then(async () => {
    try {
      await action();
    } catch (error) {
      state.notice = error instanceof Error ? error.message : String(error);
    }
    unfinished -= 1;
    document.body.classList.toggle("busy", unfinished > 0);
    change();
  });
}

/**
 * Enqueues an action on the session that is open now. It is dropped if another one is open by its turn.
 * @param {(bench: Bench) => unknown} action
 */
export function act(action) {
  const { bench } = state;
  enqueue(() => bench && bench === state.bench && action(bench));
}

/**
 * @typedef {object} Responses
 * @property {Catalog} catalog
 * @property {Script} open
 * @property {Script} golden
 * @property {View} view
 * @property {{ text: string }} save
 * @property {Lesson} lesson
 * @property {{ way: Script | null }} way
 * @property {{ frames: Frame[] }} play
 */

/**
 * Asks the engine, and throws its refusal.
 * @template {Request} R
 * @param {R} body
 * @returns {Promise<Responses[R["op"]]>}
 */
export async function request(body) {
  const response = /** @type {Responses[R["op"]] | { error: string }} */ (await ask(body));
  if ("error" in response) throw new Error(sentence(response.error));
  return response;
}

/**
 * Makes a sentence of a message of the engine. Names such as `n1` keep their case.
 * @param {string} text
 */
export const sentence = (text) =>
  text.replace(/^[a-z](?=[a-z]+[ :])/, (letter) => letter.toUpperCase()).replace(/(?<![.!?])$/, ".");
