// The header of the page, with its links and the buttons for files.

import { copyLink, save } from "./actions.js";
import { html, nothing } from "./console/vendor/lit-html/lit-html.js";
import { button } from "./controls.js";
import { act, change, state } from "./state.js";

/** @import { Bench } from "./state.js" */

/** @param {Bench | null} bench */
export const header = (bench) => html`
  <header>
    <a class="logo" href="#">Synod <span>laboratory</span></a>
    <nav aria-label="Site">
      <a href="#" aria-current=${bench ? nothing : "page"}>Lessons</a>
      <a href="play.html">Play</a>
      <a href="../exercises/index.html">Exercises</a>
      <a href="../guide/index.html">Course</a>
    </nav>
    <span class="grow"></span>
    ${state.catalog ? button("Open…", () => change({ dialog: "open" }), { shortcut: "o" }) : nothing}
    ${bench ? button("Save as script", () => act(save), { shortcut: "s" }) : nothing}
    ${bench ? button("Copy link", () => act(copyLink), { shortcut: "l" }) : nothing}
    ${button("Keys", () => change({ dialog: "keys" }), { shortcut: "?" })}
  </header>`;
