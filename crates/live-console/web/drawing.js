// Shapes and short texts for drawings. The laboratory uses this module too, so it knows nothing of the console.

import { html, svg } from "./vendor/lit-html/lit-html.js";

/** Paths around the point 0,0. Fonts lack some of these signs, so they are drawn. */
const PATHS = {
  crown: "M-8 4-10-5-4.5-1 0-8 4.5-1 10-5 8 4ZM-8 6H8V9H-8Z",
  cross: "M-5-5 5 5M5-5-5 5",
  clock: "M0-4.5V0L3 2",
  diamond: "M0-9 9 0 0 9-9 0Z",
  tick: "M-4.5.5-1 4 5-3.5",
  behind: "M0 0V-6A6 6 0 0 1 6 0Z",
};

/**
 * A shape within a drawing.
 * @type {(name: keyof typeof PATHS, x: number, y: number, classes: string) => unknown}
 */
export const shape = (name, x, y, classes) =>
  svg`<path class=${`${name} ${classes}`} transform="translate(${x} ${y})" d=${PATHS[name]}></path>`;

/**
 * A shape within a text. The text next to it says the same.
 * @param {keyof typeof PATHS} name
 */
export const icon = (name) => html`
  <svg class="icon" viewBox="-12 -12 24 24" aria-hidden="true"><path class=${name} d=${PATHS[name]}></path></svg>`;

/**
 * A duration with two or three digits.
 * @param {number} us
 */
export function duration(us) {
  if (us >= 60e6) return `${Math.floor(us / 60e6)} min ${Math.floor((us % 60e6) / 1e6)} s`;
  const [value, unit] = us >= 1e6 ? [us / 1e6, "s"] : [us / 1e3, "ms"];
  return `${value >= 10 ? Math.round(value) : Number(value.toFixed(1))} ${unit}`;
}

/**
 * Cuts a text that has no end in sight, such as a long key.
 * @param {string} text
 * @param {number} max
 */
export const cut = (text, max) => (text.length > max ? `${text.slice(0, max - 1)}…` : text);
