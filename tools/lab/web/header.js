// The header of the page, with its links and the buttons for files.

import { copyLink, save } from "./actions.js";
import { html, nothing } from "./console/vendor/lit-html/lit-html.js";
import { button } from "./controls.js";
import { hasSimpleView, isSimple } from "./simple.js";
import { act, change, state } from "./state.js";

/** @import { Bench } from "./state.js" */

/** @param {Bench | null} bench */
export function header(bench) {
  const isFull = !bench || !isSimple(bench);
  const links = html`
    <a href="play.html">Play</a>
    <a href="../exercises/index.html">Exercises</a>
    <a href="../guide/index.html">Course</a>`;
  const toggle = button("Debugger", () => change({ hasDebugger: !state.hasDebugger }), {
    title: "Show all moves, the script and its output",
    isPressed: state.hasDebugger,
  });
  return html`
    <header>
      <a class="logo" href="#">Synod <span>laboratory</span></a>
      <nav aria-label="Site">
        <a href="../guide/evening.html">One evening</a>
        <a href="#" aria-current=${bench ? nothing : "page"}>Lessons</a>
        ${isFull ? links : nothing}
      </nav>
      <span class="grow"></span>
      ${isFull ? tools(bench) : nothing} ${bench && hasSimpleView(bench) ? toggle : nothing}
    </header>`;
}

/** @param {Bench | null} bench */
const tools = (bench) => html`
  ${state.catalog ? button("Open…", () => change({ dialog: "open" }), { shortcut: "o" }) : nothing}
  ${bench ? button("Save as script", () => act(save), { shortcut: "s" }) : nothing}
  ${bench ? button("Copy link", () => act(copyLink), { shortcut: "l" }) : nothing}
  ${button("Keys", () => change({ dialog: "keys" }), { shortcut: "?" })}`;
