// Draws a field of a learner's program: its value or its row of cells, with the changes of a step.

import { html, nothing } from "./console/vendor/lit-html/lit-html.js";

/** @import { Field } from "./protocol.js" */
/** @typedef {Field["items"][number]} Item */

const COLOURS = ["c-master", "c-1", "c-2", "c-3", "c-4"];

/**
 * Gives neighbouring terms different colours, and also the ballots of different nodes in one round.
 * @param {string} term
 */
export function colourOf(term) {
  const [round = 0, node = 0] = term.match(/\d{1,9}/g)?.map(Number) ?? [];
  return COLOURS[(round + 2 * node) % COLOURS.length];
}

/** @param {Field} field */
export const field = ({ name, is_durable, is_row, items }) => html`
  <span class=${is_row ? "field list" : "field"}
    >${is_durable ? html`<b>${name}</b>` : name} ${items.length > 0 ? items.map(item) : "[]"}</span> `;

/**
 * Whether two items are the old and the new value of one key, and have no terms. Then they share a cell.
 * @type {(old?: Item, next?: Item) => boolean}
 */
const isUpdate = (old, next) =>
  old?.change === "removed" && old.label !== "" && old.label === next?.label && !old.tag && !next.tag;

/** @type {(item: Item, index: number, items: Item[]) => unknown} */
function item({ label, tag, text, change }, index, items) {
  if (isUpdate(items[index], items[index + 1])) return nothing;
  if (isUpdate(items[index - 1], items[index]))
    return html`<ins>${label}: ${items[index - 1].text}→${text}</ins>`;
  const content = [
    label && `${label}: `,
    tag ? html`<b class=${`tag ${colourOf(tag)}`}>${tag}</b>` : nothing,
    text,
  ];
  if (change === "removed") return html`<del>${content}</del>`;
  return change === "added" ? html`<ins>${content}</ins>` : html`<span>${content}</span>`;
}
