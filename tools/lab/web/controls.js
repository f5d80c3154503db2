// Buttons. Each has a key, by which it keeps the focus when the page is drawn again.

import { html, nothing } from "./console/vendor/lit-html/lit-html.js";

/**
 * @typedef {object} Options
 * @property {string} [key] By default, the label.
 * @property {string} [classes]
 * @property {string} [shortcut]
 * @property {string} [title]
 * @property {string} [name] What a screen reader says, if the label isn't enough.
 * @property {boolean} [isOff] Whether it looks disabled. It keeps the focus, and its action decides what to do.
 * @property {boolean} [isPressed]
 */

/** @type {(label: unknown, click: () => void, options?: Options) => unknown} */
export const button = (label, click, { key, classes, shortcut, title, name, isOff, isPressed } = {}) => html`
  <button type="button" class=${classes ?? nothing} data-key=${key ?? label} title=${title ?? nothing}
    aria-label=${name ?? nothing} aria-keyshortcuts=${shortcut ?? nothing} aria-disabled=${isOff ? "true" : nothing}
    aria-pressed=${isPressed ?? nothing} @click=${click}
    >${label}${shortcut ? html`<kbd aria-hidden="true">${shortcut}</kbd>` : nothing}</button>`;

/** @param {"left" | "right"} direction */
export const arrow = (direction) => html`
  <svg class="icon" viewBox="-12 -12 24 24" aria-hidden="true">
    <path d=${direction === "left" ? "M7-8-8 0 7 8Z" : "M-7-8 8 0-7 8Z"}></path></svg>`;

/** @type {(selector: string, within?: ParentNode) => HTMLElement[]} */
export const all = (selector, within = document) => [
  ...within.querySelectorAll(/** @type {"a"} */ (selector)),
];

/**
 * Draws, and then returns the focus to its element. If that is gone, the focus goes to the main control of its region.
 * @param {() => void} draw
 */
export function keepingFocus(draw) {
  const before = /** @type {HTMLElement | null} */ (document.activeElement);
  const key = before?.dataset.key;
  const region = before?.closest("[data-region]")?.getAttribute("data-region");
  draw();
  if (!before || document.querySelector("dialog[open]")) return;
  if (before.isConnected && before.dataset.key === key) return;
  const [area] = all(`[data-region=${region ?? "page"}]`);
  const same = all("[data-key]").find((element) => element.dataset.key === key);
  const next = same ?? all(".next", area ?? document)[0] ?? area ?? all("main")[0];
  next?.focus({ preventScroll: true });
}
