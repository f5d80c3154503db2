// The state of a row: its name, role and facts, and its cells. With the same row of another branch, differences are
// marked.

import { icon } from "./console/drawing.js";
import { html, nothing } from "./console/vendor/lit-html/lit-html.js";

/** @import { Cell, Row } from "./protocol.js" */

/** The widths of a cell with its gap, and of the column's padding, as in stage.css. */
const [NARROW, WIDE, PADDING] = [50, 102, 16];
/** Maximum number of characters in the texts of a narrow cell. */
const NARROW_TEXT_MAX = 4;
const NARROW_NOTE_MAX = 6;
/** Maximum number of cells that are aligned across the rows. */
const COLUMNS_MAX = 6;
/** Number of characters that a long fact keeps of its name, and of its newest values. */
const [FACT_HEAD, FACT_TAIL] = [24, 60];

/** @param {string} fact */
const shortened = (fact) =>
  fact.length > FACT_HEAD + FACT_TAIL ? `${fact.slice(0, FACT_HEAD)}…${fact.slice(1 - FACT_TAIL)}` : fact;

/** @param {Row[]} rows */
const labelsOf = (rows) => [...new Set(rows.flatMap((row) => row.cells.map(({ label }) => label)))];

/** @param {Row[]} rows */
const isWide = (rows) =>
  rows
    .flatMap((row) => row.cells)
    .some(
      ({ text, note, label }) =>
        text.length > NARROW_TEXT_MAX || Math.max(note.length, label.length) > NARROW_NOTE_MAX,
    );

/** @param {Row[]} rows */
export const cellsWidth = (rows) => PADDING + labelsOf(rows).length * (isWide(rows) ? WIDE : NARROW);

/** @type {(text: string, isDifferent: boolean | undefined) => unknown} */
const marked = (text, isDifferent) => (isDifferent ? html`<mark>${text}</mark>` : text);

/** @type {(row: Row, other?: Row) => unknown} */
export function identity({ name, role, status, facts }, other) {
  const sign = { up: nothing, leader: icon("crown"), down: icon("cross") }[status];
  return html`
    <p class="title"><b>${name}</b> <span>${sign}${marked(role, other && other.role !== role)}</span></p>
    ${facts.map((fact) => html`<p class="fact">${marked(shortened(fact), other && !other.facts.includes(fact))}</p>`)}`;
}

/** @type {(row: Row, rows: Row[], other?: Row) => unknown} */
export function cells(row, rows, other) {
  const labels = labelsOf(rows);
  const isAligned = labels.length <= COLUMNS_MAX && row.cells.length > 0;
  const shown = isAligned ? labels.map((label) => row.cells.find((one) => one.label === label)) : row.cells;
  const differs = (/** @type {Cell} */ { label, text, note, state }) => {
    const twin = other?.cells.find((one) => one.label === label) ?? { text: "", note: "", state: "empty" };
    return other !== undefined && (twin.text !== text || twin.note !== note || twin.state !== state);
  };
  return html`
    <div class=${isWide(rows) ? "cells wide" : "cells"}>
      ${shown.map((one) => (one ? cell(one, differs(one)) : html`<div class="slot"></div>`))}
    </div>`;
}

/** @type {(cell: Cell, isDifferent: boolean) => unknown} */
function cell({ label, text, note, state, meaning, conflict }, isDifferent) {
  const remarks = [conflict && "contradicts another row", isDifferent && "differs from the other branch"];
  const words = `${label}: ${[text, meaning, note, ...remarks].filter(Boolean).join(", ")}`;
  return html`
    <div class=${isDifferent ? "slot differs" : "slot"} role="img" aria-label=${words} title=${words}>
      <small>${label}</small>
      <div class=${`cell ${state} ${conflict ? "conflict" : ""}`}><span class=${text.length > 2 ? "long" : ""}>${text}</span></div>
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
  return html`
    <div class="legend" aria-hidden="true">
      ${entries.map(([style, text]) => (text ? html`<span><i class=${`cell ${style}`}></i>${text}</span>` : nothing))}
    </div>`;
}
