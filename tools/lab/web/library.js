// The lists of everything that can be opened, and the welcome page around them.

import { html, nothing } from "./console/vendor/lit-html/lit-html.js";
import { arrow, button } from "./controls.js";
import { addressOf, entryLists } from "./entries.js";
import { draw } from "./messages.js";
import { openFile, start } from "./routes.js";
import { change, state } from "./state.js";
import { finished, recent } from "./storage.js";

/** @import { Catalog, Diagram, Entry } from "./protocol.js" */

/** @param {Catalog} catalog */
export function welcome(catalog) {
  const done = [...finished("solved"), ...finished("shown")];
  const next = catalog.lessons.findIndex(({ name }) => !done.includes(name));
  const invitation = next === 0 ? "Start the first lesson" : `Continue with lesson ${next + 1}`;
  const begin = (/** @type {Entry} */ entry) =>
    html`<a class="button main large next" href=${addressOf(entry)}>${invitation} ${arrow("right")}</a>`;
  return html`
    <main class="welcome" data-region="page" tabindex="-1">
      <div class="hero">
        <div>
          <h1>Learn Paxos by playing the network</h1>
          <p>
            Synod is a database whose servers stay in agreement when machines crash and messages get lost. Here its
            real code runs one step at a time, and you decide which message arrives and which server fails.
          </p>
          <p>Each lesson asks for a prediction, lets you try it, and explains the result. You need no background.</p>
          ${next < 0 ? nothing : begin(catalog.lessons[next])}
          <a class="button large" href="play.html">Watch a cluster run</a>
          <a class="button large" href="../exercises/index.html">Write Paxos yourself</a>
        </div>
        <div class="card" aria-hidden="true">${illustration()}</div>
      </div>
      <div class="library card">${library(catalog)}</div>
    </main>`;
}

/** A write that is chosen although one message is lost. */
function illustration() {
  /** @type {Diagram["marks"]} */
  const marks = [
    { x: 0, row: 0, shape: "crown", colour: "election", text: "leads", n: 0 },
    { x: 1.2, row: 0, shape: "dot", colour: "group", text: "proposes x", n: 0 },
    { x: 3, row: 1, shape: "dot", colour: "group", text: "votes for x", n: 0 },
    { x: 4.4, row: 0, shape: "chosen", colour: "group", text: "x is chosen", n: 0 },
  ];
  /** @type {Diagram["arrows"]} */
  const arrows = [
    { from: [1.2, 0], to: [3, 1], kind: "accept", lost: false, text: "Accept" },
    { from: [1.2, 0], to: [2.2, 2], kind: "accept", lost: true, text: "Accept" },
    { from: [3, 1], to: [4.4, 0], kind: "accept", lost: false, text: "Accepted" },
  ];
  return html`
    <div class="names"><b>n1</b><b>n2</b><b>n3</b></div>
    <div class="canvas">${draw({ text: "", width: 5, marks, arrows, outages: [] }, 340, [37, 99, 161], 192)}</div>`;
}

/** @param {Catalog} catalog */
export function library({ lessons, puzzles, scripts, starts }) {
  const sessions = recent().map(({ id, title }) => html`<li><a href=${`#stored=${id}`}>${title}</a></li>`);
  return html`
    <section class="lessons">
      <h2>Lessons <span>in the order of the course</span></h2>
      ${entryLists(lessons)}
    </section>
    <section>
      <h2>Experiment <span>with a new cluster, or with a script of your own</span></h2>
      <div class="moves">
        ${starts.map(({ title, script }) => button(title, () => start(title, script)))}
        <label class="button">Open a file…<input class="unseen" type="file" @change=${pick}></label>
        <span class="soft">or drop it on the page</span>
      </div>
    </section>
    ${sessions.length > 0 ? html`<section><h2>Recent sessions</h2><ul class="entries">${sessions}</ul></section>` : nothing}
    <section>
      <h2>Puzzles <span>A bug is switched on. Find the steps that break a property.</span></h2>
      ${entryLists(puzzles)}
    </section>
    ${golden(scripts)}`;
}

/** @param {Event} event */
function pick({ target }) {
  const input = /** @type {HTMLInputElement} */ (target);
  const file = input.files?.[0];
  // Otherwise the browser wouldn't report the same file again.
  input.value = "";
  if (file) openFile(file);
}

/** @param {Entry[]} scripts */
function golden(scripts) {
  const words = state.filter.toLowerCase().split(/\s+/);
  const found = scripts.filter(({ name, title }) =>
    words.every((word) => `${name} ${title}`.toLowerCase().includes(word)),
  );
  const filter = (/** @type {Event} */ { target }) =>
    change({ filter: /** @type {HTMLInputElement} */ (target).value });
  return html`
    <section class="golden">
      <h2>Golden scripts <span>Synod's own tests. Step through them, and change what happens.</span></h2>
      <input type="search" aria-label="Filter the golden scripts" placeholder="Filter, for example: lease"
        .value=${state.filter} @input=${filter}>
      <span class="soft" role="status">${found.length} of ${scripts.length}</span>
      <ul>
        ${found.map(({ name }) => html`<li><a href=${`#script=${name}`}><code>${name}</code></a></li>`)}
      </ul>
    </section>`;
}
