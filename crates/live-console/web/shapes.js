// Shapes, colours and numbers that several drawings share.

import { app } from "./control.js";

export { cut, duration, icon, shape } from "./drawing.js";

/** Number of groups that have a colour each. Among more groups, only the one in focus has one. */
const COLOURS = 4;

/**
 * Returns the class that sets the colour of a group.
 * @param {number} id
 */
export function tint(id) {
  if (id === 0) return "c-master";
  const ids = app.picture.groups.map((group) => group.id).filter((other) => other > 0);
  if (ids.length <= COLOURS) return `c-${ids.indexOf(id) + 1}`;
  return id === app.picture.focus.group ? "c-1" : "c-other";
}

/**
 * The name of a group where there is little room.
 * @param {number} id
 */
export const short = (id) => (id === 0 ? "shardmaster" : `g${id}`);

/** Whether the groups are shown as a board instead of tabs. */
export const isLarge = () => app.picture.nodes.length > 5 || app.picture.groups.length > 6;

/**
 * Returns the reason why a group can't answer requests, or "" if it can.
 * @param {number} id
 */
export function outage(id) {
  const group = app.picture.groups.find((group) => group.id === id);
  // The console knows nothing yet about a group without members.
  if (!group?.members.length) return "";
  if (!group.serves) return "no majority";
  // Without a warning, the leader may be a node that hasn't answered the console's first request yet.
  return group.leader === null && app.picture.sentence.tone !== "calm" ? "no leader" : "";
}

/** The group in focus. */
export const focused = () => app.picture.groups.find((group) => group.id === app.picture.focus.group);

/**
 * The value of the input that caused an event.
 * @param {Event} event
 */
export const entered = ({ target }) => /** @type {HTMLInputElement} */ (target).value;

/** @param {number} n */
export const count = (n) => Math.round(n).toLocaleString("en");

/**
 * The time of day of an event, or the time since the beginning if the beginning is unknown.
 * @param {number} t
 */
export function clock(t) {
  const { began_unix_us } = app.picture;
  if (began_unix_us === 0) return `${two(t / 60e6)}:${two((t / 1e6) % 60)}`;
  return timeOfDay((began_unix_us + t) / 1000);
}

/** @param {number} n */
const two = (n) => String(Math.floor(n)).padStart(2, "0");

/** @param {number} unix_ms */
export function timeOfDay(unix_ms) {
  const at = new Date(unix_ms);
  return `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`;
}
