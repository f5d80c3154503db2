// Finds places for the captions of a life, where they cover neither each other nor many arrows.

/** @import { Arrow, Mark } from "/picture" */

/** @typedef {{ x1: number, y1: number, x2: number, y2: number, lost?: boolean }} Line */
/** @typedef {{ x: number, y: number, from: number, to: number, text: string }} Label */
/** @typedef {Label & { mark: Mark }} Caption */

/** Where a caption may be: its distance from the row, and what this place costs in the last row and above it. */
const PLACES = [
  [-14, 6, 0],
  [-27, 15, 9],
  [24, 0, 6],
  [37, 9, 15],
];
/** Maximum number of characters. The tooltip has the whole text. */
const LENGTH_MAX = 34;
/** Minimum distance between two labels. With less, they read as one. */
const GAP_MIN = 9;
/** Cost of a place that is nearer to another mark than to its own. It outweighs five crossed arrows. */
const MISLEADING = 40;
/** Where the name of a message may be, as parts of its arrow. */
const PARTS = [0.5, 0.3, 0.7, 0.2, 0.8];

/** @param {Mark} mark */
export const isBold = (mark) => !["dot", "clock"].includes(mark.shape) || mark.colour === "client";

/**
 * Estimates the width of a text, so that the drawing is the same with every font.
 * @param {string} text
 * @param {boolean} bold
 */
const widthOf = (text, bold) => text.length * (bold ? 6.9 : 6.1) + 4;

/**
 * @param {Mark[]} marks
 * @param {(x: number) => number} toX
 * @param {number[]} rows The height of each row.
 * @param {Line[]} arrows
 * @param {[left: number, right: number, bottom: number]} limits The ends of the drawing.
 * @returns {Caption[]}
 */
export function place(marks, toX, rows, arrows, limits) {
  /** @type {Caption[]} */
  const placed = [];
  const important = (/** @type {Mark} */ mark) => (isBold(mark) ? 0 : 1);
  const named = marks.filter((mark) => mark.text !== "");
  for (const mark of named.sort((a, b) => important(a) - important(b) || a.x - b.x)) {
    const neighbours = marks.filter(({ row }) => row === mark.row).map(({ x }) => toX(x));
    const misleads = (/** @type {Caption} */ { x }) =>
      neighbours.some((other) => Math.abs(other - x) + 1 < Math.abs(toX(mark.x) - x));
    const best = candidates(mark, toX(mark.x), rows, limits)
      .map((caption) => ({ caption, cost: caption.cost + price(caption, placed, arrows) }))
      .map(({ caption, cost }) => ({ caption, cost: cost + (misleads(caption) ? MISLEADING : 0) }))
      .reduce((a, b) => (b.cost < a.cost ? b : a));
    if (best.cost < 1000) placed.push(best.caption);
  }
  return placed;
}

/**
 * Puts the types of messages, such as `Prepare`, on the arrows between nodes. An arrow without room has only its tooltip.
 * @param {Arrow[]} arrows
 * @param {Line[]} lines The line of each arrow.
 * @param {number[]} rows
 * @param {Label[]} captions
 */
export function placeNames(arrows, lines, rows, captions) {
  /** @type {(Label & { kind: string })[]} */
  const placed = [];
  const isFree = (/** @type {Label} */ label) =>
    rows.every((row) => Math.abs(label.y - 4 - row) > 14) && !covers(label, [...captions, ...placed]);
  for (const [index, { from, to, kind, lost, text: message }] of arrows.entries()) {
    if (kind === "client" || lost || from[1] === to[1]) continue;
    const { x1, y1, x2, y2 } = lines[index];
    const text = message.split(" ")[0].slice(0, LENGTH_MAX);
    const half = widthOf(text, false) / 2;
    const labels = PARTS.map((part) => {
      const x = Math.round(x1 + (x2 - x1) * part);
      return { kind, text, x, y: Math.round(y1 + (y2 - y1) * part) + 4, from: x - half, to: x + half };
    });
    const label = labels.find(isFree);
    if (label) placed.push(label);
  }
  return placed;
}

/** @type {(label: Label, others: Label[]) => boolean} */
const covers = ({ from, to, y }, others) =>
  others.some(
    (other) => Math.abs(other.y - y) < 13 && other.from < to + GAP_MIN && from - GAP_MIN < other.to,
  );

/**
 * @param {Mark} mark
 * @param {number} x
 * @param {number[]} rows
 * @param {[left: number, right: number, bottom: number]} limits
 */
function candidates(mark, x, rows, [left, right, bottom]) {
  const text = mark.text.length > LENGTH_MAX ? `${mark.text.slice(0, LENGTH_MAX - 1)}…` : mark.text;
  const width = widthOf(text, isBold(mark));
  const found = [];
  for (const [dy, inLast, above] of PLACES) {
    const y = rows[mark.row] + dy;
    if (y < 12 || y > bottom) continue;
    const cost = mark.row === rows.length - 1 ? inLast : above;
    for (const wanted of [x - width / 2, x + 3, x - 3 - width]) {
      const from = Math.max(left, Math.min(wanted, right - width));
      const far = Math.abs(from + width / 2 - x) / 16 + Math.abs(from - wanted) / 8;
      found.push({ mark, text, from, to: from + width, x: from + width / 2, y, cost: cost + far });
    }
  }
  return found;
}

/**
 * What a place costs because of what is there already.
 * @param {Caption} caption
 * @param {Caption[]} placed
 * @param {Line[]} arrows
 */
function price(caption, placed, arrows) {
  const { from, to, y } = caption;
  const crossed = arrows.filter(({ x1, y1, x2, y2 }) => {
    // The part of the arrow at the height of the text.
    const [top, bottom] = [Math.max(y - 10, Math.min(y1, y2)), Math.min(y + 4, Math.max(y1, y2))];
    if (top > bottom) return false;
    const ends = [top, bottom].map((at) => x1 + ((x2 - x1) * (at - y1)) / (y2 - y1));
    return Math.max(...ends) > from && Math.min(...ends) < to;
  });
  const hidesCross = arrows.some(
    ({ lost, x2, y2 }) => lost && x2 > from - 5 && x2 < to + 5 && Math.abs(y - 4 - y2) < 12,
  );
  return (covers(caption, placed) ? 1000 : 0) + (hidesCross ? 50 : 0) + crossed.length * 7;
}
