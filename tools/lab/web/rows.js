// The state of a row: its name, role and facts, and its cells. With the same row of another branch, differences are
// marked.

import { icon } from "./console/drawing.js";
import { html, nothing } from "./console/vendor/lit-html/lit-html.js";

/** @import { Cell, Row } from "./protocol.js" */

/** The widths of a cell with its gap, and of the column's padding, as in stage.css. */
const [NARROW, WIDE, PADDING] = [46, 96, 16];
/** Maximum number of characters in the texts of a narrow cell. */
const NARROW_TEXT_MAX = 4;
const NARROW_NOTE_MAX = 6;
/** Maximum number of cells that are aligned across the rows. */
const COLUMNS_MAX = 6;
/** Number of characters that a long fact keeps of its name, and of its newest values. */
const [FACT_HEAD, FACT_TAIL] = [24, 60];
const PADLOCK = "M-6-1H6V8H-6ZM-5-1V-3A5 5 0 0 1 5-3V-1H3V-3A3 3 0 0 0-3-3V-1Z";

/** @param {string} fact */
const shortened = (fact) =>
  fact.length > FACT_HEAD + FACT_TAIL ? `${fact.slice(0, FACT_HEAD)}…${fact.slice(1 - FACT_TAIL)}` : fact;

/** @param {Row[]} rows */
const labelsOf = (rows) => [...new Set(rows.flatMap((row) => row.cells.map(({ label }) => label)))];

/** @type {(rows: Row[], column: string) => boolean} */
const isWide = (rows, column) =>
  rows
    .flatMap((row) => row.cells.filter(({ label }) => label === column))
    .some(
      ({ text, note, label }) =>
        text.length > NARROW_TEXT_MAX || Math.max(note.length, label.length) > NARROW_NOTE_MAX,
    );

/** @param {Row[]} rows */
export const cellsWidth = (rows) =>
  labelsOf(rows).reduce((sum, label) => sum + (isWide(rows, label) ? WIDE : NARROW), PADDING);

/**
 * Lets members such as `{n1,n2,n3}+{n4}` break between their sets, and a long set after four names.
 * @param {string} text
 */
const breakable = (text) => text.split(/(?<=\})|(?<=\{(?:\w+,){4})/).map((part) => html`${part}<wbr>`);

/** @type {(text: string, isDifferent: boolean | undefined) => unknown} */
const marked = (text, isDifferent) => (isDifferent ? html`<mark>${text}</mark>` : text);

/** @type {(row: Row, other?: Row) => unknown} */
export function identity({ name, role, status, facts }, other) {
  const sign = { up: nothing, leader: icon("crown"), down: icon("cross") }[status];
  return html`
    <p class="title"><b>${name}</b> <span>${sign}${marked(role, other && other.role !== role)}</span></p>
    ${facts.map((text) => fact(text, other && !other.facts.includes(text)))}`;
}

/** @type {(text: string, isMarked: boolean | undefined) => unknown} */
const fact = (text, isMarked) =>
  shortened(text) === text
    ? html`<p class="fact">${marked(text, isMarked)}</p>`
    : html`<details class="fact"><summary>${marked(shortened(text), isMarked)}</summary><p>${text}</p></details>`;

/** @type {(row: Row, rows: Row[], other?: Row) => unknown} */
export function cells(row, rows, other) {
  const labels = labelsOf(rows);
  const isAligned = labels.length <= COLUMNS_MAX && row.cells.length > 0;
  const shown = isAligned ? labels : row.cells.map(({ label }) => label);
  const differs = (/** @type {Cell} */ { label, text, note, state }) => {
    const twin = other?.cells.find((one) => one.label === label) ?? { text: "", note: "", state: "empty" };
    return other !== undefined && (twin.text !== text || twin.note !== note || twin.state !== state);
  };
  const slot = (/** @type {string} */ label) => {
    const found = row.cells.find((one) => one.label === label);
    const classes = isWide(rows, label) ? "slot wide" : "slot";
    return found ? cell(found, classes, differs(found)) : html`<div class=${classes}></div>`;
  };
  return html`<div class="cells">${shown.map(slot)}</div>`;
}

/** @type {(cell: Cell, classes: string, isDifferent: boolean) => unknown} */
function cell({ label, text, note, state, meaning, conflict, locked }, classes, isDifferent) {
  const lock = locked.length > 0 && `${locked.join(", ")} locked`;
  const remarks = [
    lock,
    conflict && "contradicts another row",
    isDifferent && "differs from the other branch",
  ];
  const words = `${label}: ${[text, meaning, note, ...remarks].filter(Boolean).join(", ")}`;
  return html`
    <div class=${isDifferent ? `${classes} differs` : classes} role="img" aria-label=${words} title=${words}>
      <small>${label}</small>
      <div class=${`cell ${state} ${lock ? "locked" : ""} ${conflict ? "conflict" : ""}`}>
        <span class=${text.length > 2 ? "long" : ""}>${breakable(text)}</span>
        ${lock ? html`<span class="lock"><svg class="icon" viewBox="-8 -8 16 16"><path d=${PADLOCK}></path></svg>${lock}</span>` : nothing}
      </div>
      <small class="mono">${note}</small>
    </div>`;
}

/**
 * Explains the styles of the cells that are there.
 * @param {Row[]} rows
 */
export function legend(rows) {
  const shown = rows.flatMap((row) => row.cells);
  const entries = ["voted", "chosen", "applied", "compacted"].map((style) => {
    const meanings = new Set(shown.filter(({ state }) => state === style).map(({ meaning }) => meaning));
    return [style, [...meanings].join(", ")];
  });
  if (shown.some(({ conflict }) => conflict)) entries.push(["applied conflict", "contradicts another row"]);
  return entries.map(([style, text]) =>
    text ? html`<span><i class=${`cell ${style}`}></i>${text}</span>` : nothing,
  );
}
