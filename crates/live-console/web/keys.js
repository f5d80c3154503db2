// Keyboard shortcuts. They are off while somebody types, and with Ctrl, Alt or Meta, which belong to the browser.

import { app } from "./control.js";

export function listen() {
  addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.altKey || event.metaKey || event.defaultPrevented) return;
    const target = /** @type {HTMLElement} */ (event.target);
    if (target.closest("input:not([type=range]), select, dialog")) return;
    if (isButton(event, target) || isSlot(event, target) || isShortcut(event.key, target))
      event.preventDefault();
  });
}

/**
 * Parts of a drawing that act as buttons know neither Enter nor space by themselves.
 * @param {KeyboardEvent} event
 * @param {HTMLElement} target
 */
function isButton(event, target) {
  if ((event.key !== "Enter" && event.key !== " ") || !target.closest("svg [role=button]")) return false;
  target.dispatchEvent(new MouseEvent("click", { bubbles: true }));
  return true;
}

/**
 * Arrows move between the slots of the log.
 * @param {KeyboardEvent} event
 * @param {HTMLElement} target
 */
function isSlot(event, target) {
  if (event.key !== "ArrowLeft" && event.key !== "ArrowRight") return false;
  if (target.matches("input")) return false;
  const slots = [...document.querySelectorAll(/** @type {"g"} */ (".slot"))];
  const at = slots.indexOf(/** @type {never} */ (target));
  const next = at < 0 ? slots.at(-1) : slots[at + (event.key === "ArrowLeft" ? -1 : 1)];
  next?.focus();
  return true;
}

/**
 * @param {string} key
 * @param {HTMLElement} target
 */
function isShortcut(key, target) {
  const { page, picture, table } = app.state;
  const group = /^\d$/.test(key) ? picture?.groups.find((group) => group.id === Number(key)) : undefined;
  if (group) app.choose(group.id);
  else if (key === "n" && picture) app.next();
  else if (key === "t") app.change({ table: !table });
  else if (key === "?") app.change({ sheet: { kind: "help" } });
  else if (key === "/" && page === "live") app.search();
  else if (key === "j" && page === "files") app.player.to(app.player.at + 1);
  else if (key === "k" && page === "files") app.player.to(app.player.at - 1);
  // Space also presses the button that has the focus.
  else if (key === " " && !target.closest("button, a, label")) app.pause();
  else return false;
  return true;
}
