// Keeps drafts and counterexamples in the browser. If its storage is full or forbidden, they last until the page is
// closed.

const PREFIX = "synod-exercises/";
/** Maximum number of counterexamples that are kept for an exercise. */
const EARLIER_MAX = 5;
/** @type {Map<string, string>} */
const unstored = new Map();

export const hasUnstored = () => unstored.size > 0;

/** @param {string} key */
export function read(key) {
  try {
    return unstored.get(key) ?? localStorage.getItem(PREFIX + key);
  } catch {
    return null;
  }
}

/** @type {(key: string, text: string) => void} */
export function write(key, text) {
  try {
    localStorage.setItem(PREFIX + key, text);
    unstored.delete(key);
  } catch {
    unstored.set(key, text);
  }
}

/** @param {string} exercise */
export const earlier = (exercise) => read(`${exercise}/earlier`)?.split("\n\n") ?? [];

/**
 * Keeps the commands of a counterexample. Its recorded answers would soon fill the storage.
 * @type {(exercise: string, script: string) => void}
 */
export function remember(exercise, script) {
  const commands = script
    .split("\n")
    .filter((line) => line && !line.startsWith("#"))
    .join("\n");
  const scripts = [...new Set([commands, ...earlier(exercise)])];
  write(`${exercise}/earlier`, scripts.slice(0, EARLIER_MAX).join("\n\n"));
}
