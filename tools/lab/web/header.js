// The top of the page: the header with a light for each property, and the banner with the summary or the violation.

import { copyLink, replayWithoutBug, save } from "./actions.js";
import { icon } from "./console/drawing.js";
import { html, nothing } from "./console/vendor/lit-html/lit-html.js";
import { button } from "./controls.js";
import { secret, veil } from "./progress.js";
import { act, change, sentence, state } from "./state.js";
import { bugIn } from "./tree.js";

/** @import { Bench } from "./state.js" */

/** @param {Bench | null} bench */
export const header = (bench) => html`
  <header>
    <a class="logo" href="#">Synod <span>laboratory</span></a>
    <nav aria-label="Site">
      <a href="#" aria-current=${bench ? nothing : "page"}>Lessons</a>
      <a href="../guide/index.html">Course</a>
    </nav>
    <span class="grow"></span>
    ${state.catalog ? button("Open…", () => change({ dialog: "open" }), { shortcut: "o" }) : nothing}
    ${bench ? button("Save as script", () => act(save), { shortcut: "s" }) : nothing}
    ${bench ? button("Copy link", () => act(copyLink), { shortcut: "l" }) : nothing}
    ${button("Keys", () => change({ dialog: "keys" }), { shortcut: "?" })}
  </header>`;

/** @param {Bench} bench */
export function banner(bench) {
  const { violation, summary, properties } = bench.view;
  const { tree } = bench.session;
  const name = properties.find(({ id }) => id === violation?.property)?.name;
  const headline = `${name ? `${name} (${violation?.property})` : violation?.property} is broken.`;
  const canReplay = violation && bugIn(tree.steps(tree.at)) && !secret(bench);
  const text = violation
    ? html`<b>${headline}</b> ${veil(bench, sentence(violation.text))}`
    : veil(bench, summary);
  return html`
    ${bench.lesson ? nothing : html`<h1>${bench.session.title}</h1>`}
    <div class=${violation ? "sentence broken" : "sentence"}>
      <p role="status">${text}</p>
      ${canReplay ? button("Replay without the bug", () => act(replayWithoutBug)) : nothing}
    </div>
    ${lights(bench)} ${bench.lesson ? nothing : comment(bench)}`;
}

/** @param {Bench} bench */
const lights = ({ view }) => html`
  <div class="lights">
    ${button("Properties", () => change({ dialog: "properties" }), { classes: "link" })}
    ${view.properties.map(
      ({ id, name, text, broken }) => html`
        <span class=${broken ? "light broken" : "light"} title=${`${id}: ${text}`}
          >${icon(broken ? "cross" : "tick")}${name} <small>${id}</small><span class="unseen">${broken ? " is broken" : " holds"}</span></span>`,
    )}
  </div>`;

/**
 * The script's newest comment, up to the present step.
 * @param {Bench} bench
 */
function comment({ session: { tree } }) {
  const notes = [...tree.steps(tree.at).map((step) => step.notes), tree.nodes[tree.at].tail];
  const texts = notes.map((lines = []) => lines.map((line) => line.replace(/^\s*#\s?/, "")).join(" "));
  const text = texts.findLast((one) => one.trim());
  return text ? html`<p class="comment card" aria-live="polite">${text}</p>` : nothing;
}
