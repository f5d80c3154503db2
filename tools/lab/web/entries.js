// The lists of lessons and puzzles, with the learner's progress.

import { icon } from "./console/drawing.js";
import { html, nothing } from "./console/vendor/lit-html/lit-html.js";
import { moves } from "./prose.js";
import { finished } from "./storage.js";

/** @import { Entry } from "./protocol.js" */

/** @param {Entry} entry */
export const addressOf = ({ name }) => `#lesson=${name}`;

/**
 * Returns the puzzles that the index lists. The others open only by their addresses.
 * @param {Entry[]} puzzles
 */
export const listed = (puzzles) => puzzles.filter(({ rating }) => rating);

/**
 * Lists the entries, under the heading of their group if they have one.
 * @param {Entry[]} entries
 */
export function entryLists(entries) {
  const [solved, shown] = [finished("solved"), finished("shown")];
  const item = (/** @type {Entry} */ entry) => {
    const { name, title, rating } = entry;
    const isSolved = solved.includes(name);
    const tick = html`<span class="number done">${icon("tick")}<span class="unseen">Finished:</span></span>`;
    return html`
      <li>
        <a href=${addressOf(entry)}>
          ${isSolved ? tick : html`<span class="number">${entries.indexOf(entry) + 1}</span>`}${title}
          ${!isSolved && shown.includes(name) ? html`<span class="soft shown">solution shown</span>` : nothing}
          ${rating ? html`<span class="soft rating">${rating.grade}, ${moves(rating.moves)}</span>` : nothing}
        </a>
      </li>`;
  };
  return [...new Set(entries.map(({ rating }) => rating?.group))].map(
    (group) => html`
      ${group ? html`<h3>${group}</h3>` : nothing}
      <ol class="entries">${entries.filter(({ rating }) => rating?.group === group).map(item)}</ol>`,
  );
}
