// Draws the life of a write, a read, an election, a move or a transaction: its messages, from left to right.
// The horizontal axis is the order of the events, because an election takes a thousand times as long as a vote.
// The laboratory uses this module too, so it imports nothing that knows the console.

import { isBold, place, placeNames } from "./captions.js";
import { duration, shape } from "./drawing.js";
import { html, nothing, svg } from "./vendor/lit-html/lit-html.js";

/** @import { Arrow, Life, Mark } from "/picture" */
/** @import { Caption, Line } from "./captions.js" */

/**
 * @typedef {object} Frame
 * @property {number} width Width of the drawing in pixels.
 * @property {number[]} rows The height of each row of the life.
 * @property {number} height The height of the ruler.
 * @property {[name: string, more: string][] | null} names Names at the left, if nothing else names the rows.
 * @property {boolean} [hasBareArrows] Whether the arrows go without the names of their messages.
 */

/**
 * Where things are: the place of an event, the height of each row and of the ruler, and the ends of the rows.
 * @typedef {{ toX: (x: number) => number, rows: number[], height: number, left: number, right: number }} Places
 */

/** Room for half of the first and the last caption. */
const MARGIN = 26;
const NAMES = 104;
/** Minimum distance between two events. A longer life is scrolled. */
const STEP_MIN = 24;
/** Distance between a row and the ends of its arrows. */
const SHY = 6;

/**
 * @param {Life} life
 * @param {Frame} frame
 */
export function sequenceDiagram(life, { width: room, rows, height, names, hasBareArrows }) {
  const left = MARGIN + (names ? NAMES : 0);
  const width = Math.max(room, left + MARGIN + life.width * STEP_MIN);
  const step = (width - left - MARGIN) / Math.max(life.width, 1);
  const toX = (/** @type {number} */ x) => Math.round((left + x * step) * 10) / 10;
  const places = { toX, rows, height, left: left - 16, right: width - 6 };
  const lines = life.arrows.map((arrow) => lineOf(arrow, places));
  // Captions also keep away from the edges of a silence.
  const edges = life.gaps.flatMap(({ x }) =>
    [-12, 12].map((side) => ({ x1: toX(x) + side, y1: 0, x2: toX(x) + side, y2: height })),
  );
  const captions = place(life.marks, toX, rows, [...lines, ...edges], [left - 22, width - 4, height - 4]);
  // The text of a silence stands in the longest part of its bar that no caption crosses.
  const middle = (/** @type {number} */ x) => {
    const taken = captions.filter(({ from, to }) => from < x + 9 && to > x - 9).map(({ y }) => y - 4);
    const ys = [0, ...taken, height].sort((a, b) => a - b);
    const sizes = ys.slice(1).map((y, i) => y - ys[i]);
    const longest = Math.max(...sizes);
    return ys[sizes.indexOf(longest)] + longest / 2;
  };
  return html`
    <svg class="life" width=${width} height=${height + 26} role="img" aria-label=${life.text}>
      ${markers()}
      ${rows.map((_, row) => rowLine(life, row, places))}
      ${names?.map(
        ([name, more], row) => svg`
        <text class="name" x="14" y=${rows[row] + (more ? -2 : 4)}>${name}</text>
        <text x="14" y=${rows[row] + 13}>${more}</text>`,
      )}
      ${life.gaps.map(
        (gap) => svg`
        <rect class="silence" x=${toX(gap.x) - 12} y="1" width="24" height=${height - 2}></rect>
        <text class="silence" transform="translate(${toX(gap.x) + 4} ${middle(toX(gap.x))}) rotate(-90)">${silence(gap)}</text>`,
      )}
      ${life.disks.map(
        ({ row, from, to }) => svg`
        <rect class="disk" x=${toX(from)} y=${rows[row] - 3.5} width=${Math.max(toX(to) - toX(from), 5)} height="7" rx="3.5">
          <title>waits for its disk</title></rect>`,
      )}
      ${life.arrows.map((arrow, i) => message(arrow, lines[i]))}
      ${placeNames(hasBareArrows ? [] : life.arrows, lines, rows, captions).map(
        ({ kind, x, y, text }) => svg`<text class=${`caption type ${kind}`} x=${x} y=${y}>${text}</text>`,
      )}
      ${captions.map((caption) => tether(caption, toX(caption.mark.x), rows[caption.mark.row]))}
      ${life.marks.map((mark) => point(mark, toX(mark.x), rows[mark.row]))}
      ${captions.map(
        ({ mark, x, y, text }) => svg`
        <text class=${`caption ${mark.colour} ${isBold(mark) ? "bold" : ""}`} x=${x} y=${y}>${text}</text>`,
      )}
      ${ruler(life, places)}
    </svg>`;
}

/**
 * Describes a time in which nothing is drawn.
 * @param {Life["gaps"][number]} gap
 */
export const silence = ({ us, pre_votes }) =>
  pre_votes
    ? `${duration(us)}, ${pre_votes} more failed pre-vote${pre_votes > 1 ? "s" : ""}`
    : `${duration(us)} of waiting`;

/**
 * Connects a caption with its mark, unless it stands right above or below it.
 * @type {(caption: Caption, x: number, y: number) => unknown}
 */
function tether(caption, x, y) {
  if (Math.abs(caption.x - x) < 8 && Math.abs(caption.y - y) < 25) return nothing;
  const end = Math.round(Math.max(caption.from + 8, Math.min(x, caption.to - 8)));
  return svg`<path class="tether" d=${`M${x} ${y}L${end} ${caption.y + (caption.y < y ? 3 : -10)}`}></path>`;
}

/** The heads of the arrows. */
const markers = () => svg`
  <defs>
    ${["client", "accept", "prepare"].map(
      (kind) => svg`
      <marker id=${`head-${kind}`} viewBox="0 0 8 8" refX="7.4" refY="4" markerWidth="7" markerHeight="7" orient="auto">
        <path class=${`head ${kind}`} d="M0 .6 8 4 0 7.4Z"></path>
      </marker>`,
    )}
  </defs>`;

/**
 * @param {Arrow} arrow
 * @param {Places} places
 * @returns {Line}
 */
function lineOf({ from, to, lost }, { toX, rows }) {
  const way = Math.sign(to[1] - from[1]) * SHY;
  const [x1, y1, x2, y2] = [toX(from[0]), rows[from[1]] + way, toX(to[0]), rows[to[1]] - way];
  // A lost message ends on its way.
  const part = lost ? 0.62 : 1;
  return { x1, y1, x2: x1 + (x2 - x1) * part, y2: y1 + (y2 - y1) * part, lost };
}

/**
 * @param {Arrow} arrow
 * @param {Line} line
 */
function message({ from, to, kind, lost, text }, { x1, y1, x2, y2 }) {
  // A replica's message to itself needs no arrow.
  if (from[1] === to[1]) return nothing;
  return svg`
    <g class=${`arrow ${kind} ${lost ? "lost" : ""}`}>
      <title>${text}${lost ? ", lost" : ""}</title>
      <line class="touch" x1=${x1} y1=${y1} x2=${x2} y2=${y2}></line>
      <line x1=${x1} y1=${y1} x2=${x2} y2=${y2} marker-end=${lost ? nothing : `url(#head-${kind})`}></line>
      ${lost ? shape("cross", x2, y2, "gone") : nothing}
    </g>`;
}

/**
 * @param {Mark} mark
 * @param {number} x
 * @param {number} y
 */
function point(mark, x, y) {
  const inside = {
    dot: () => svg`<circle r="4"></circle>`,
    answer: () => svg`<circle r="5.5"></circle>`,
    chosen: () => shape("diamond", 0, 0, ""),
    crown: () => svg`<circle class="ground" r="12"></circle>${shape("crown", 0, 0, "")}`,
    clock: () => svg`<circle class="face" r="8"></circle>${shape("clock", 0, 0, "")}`,
    cross: () => svg`<circle r="11"></circle>${shape("cross", 0, 0, "on")}`,
  };
  return svg`
    <g class=${`mark ${mark.colour}`} transform="translate(${x} ${y})">
      <title>${mark.text}</title>${inside[mark.shape]?.()}</g>`;
}

/**
 * The line of a row, which is dotted while the row is down.
 * @param {Life} life
 * @param {number} row
 * @param {Places} places
 */
function rowLine(life, row, { toX, rows, left, right }) {
  let [solid, dotted, at] = ["", "", left];
  for (const { from, to } of life.outages.filter((span) => span.row === row)) {
    const [begin, end] = [from > 0 ? toX(from) : left, to < life.width ? toX(to) : right];
    if (begin > at) solid += `M${at} ${rows[row]}H${begin}`;
    dotted += `M${begin} ${rows[row]}H${end}`;
    at = end;
  }
  if (at < right) solid += `M${at} ${rows[row]}H${right}`;
  return svg`<path class="row" d=${solid}></path><path class="row down" d=${dotted}></path>`;
}

/**
 * @param {Life} life
 * @param {Places} places
 */
function ruler({ ticks }, { toX, height, left, right }) {
  const half = (/** @type {string} */ text) => text.length * 3.3 + 4;
  // The last time says how long everything took, so it comes before the others if there is little room.
  const last = ticks.at(-1);
  let free = 0;
  const fits = ticks.filter(({ x, text }) => {
    const isLast = x === last?.x;
    if (toX(x) - half(text) < free && !isLast) return false;
    if (last && !isLast && toX(x) + half(text) > toX(last.x) - half(last.text)) return false;
    free = toX(x) + half(text);
    return true;
  });
  return svg`
    <path class="line" d=${`M${left} ${height}H${right}`}></path>
    ${fits.map(
      ({ x, text }) => svg`
      <path class="row" d=${`M${toX(x)} ${height}v4`}></path>
      <text class="tick mono" x=${toX(x)} y=${height + 17}>${text}</text>`,
    )}`;
}
