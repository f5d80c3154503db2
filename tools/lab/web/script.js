// The present branch as a script, with its editor and a prompt, and the output of the present step.

import { edit, go, run } from "./actions.js";
import { html, nothing } from "./console/vendor/lit-html/lit-html.js";
import { all, button } from "./controls.js";
import { secret, veil } from "./progress.js";
import { comments } from "./recording.js";
import { act, change } from "./state.js";

/** @import { Bench } from "./state.js" */

/** Maximum number of lines of output that are shown. */
const OUTPUT_MAX = 1000;

/** @param {Bench} bench */
export function toggleEditor(bench) {
  if (secret(bench)) throw new Error("The script names the secret bug. You can edit it after the lesson.");
  bench.isEditing = !bench.isEditing;
  change({ hasDebugger: true });
  const editor = document.querySelector("textarea");
  if (!editor) return;
  const { tree } = bench.session;
  const lines = tree.steps(tree.tip).flatMap(({ line, notes }) => [...comments(notes), line]);
  editor.value = [...lines, ...(tree.nodes[tree.tip].tail ?? []), ""].join("\n");
  editor.focus();
}

/** @param {Bench} bench */
export const script = (bench) => html`
  <section class="script card" data-region="script" tabindex="-1">
    <div>
      <div class="heading">
        <h2>Script <span>the steps of this branch</span></h2>
        ${button(bench.isEditing ? "Cancel" : "Edit", () => act(toggleEditor), { key: "edit", classes: "link next" })}
      </div>
      ${bench.isEditing ? editor() : [listing(bench), prompt()]}
    </div>
    ${output(bench)}
  </section>`;

/** @param {Bench} bench */
function listing(bench) {
  const { tree, id: session } = bench.session;
  const path = tree.path(tree.tip);
  const now = path.indexOf(tree.at);
  const errors = new Map(bench.view.errors.map(({ step, text }) => [step, text]));
  const line = (/** @type {number} */ id, /** @type {number} */ index) => {
    const { step } = tree.nodes[id];
    const notes = comments(step.notes).filter((note) => note.trim());
    return html`
      <li class=${index === now ? "here" : index > now ? "later" : ""} aria-current=${index === now ? "step" : nothing}
        @click=${() => act((on) => go(on, id))}>
        ${notes.map((note) => html`<p class="note">${veil(bench, note)}</p>`)}
        <p class=${bench.view.violation?.steps.includes(index) ? "command named" : "command"} data-step=${index + 1}>${veil(bench, step.line)}</p>
        ${errors.has(index) ? html`<p class="warn">refused: ${errors.get(index)}</p>` : nothing}
      </li>`;
  };
  return html`
    <ol class="lines mono" data-follow=${[session, tree.at].join()} tabindex="0" aria-label="Script">${path.map(line)}</ol>`;
}

const prompt = () => html`
  <form class="prompt" @submit=${submit}>
    <input class="mono" name="command" aria-label="Type a command" placeholder="Type a command, or help"
      autocomplete="off" autocapitalize="off" spellcheck="false">
  </form>`;

/** @param {Event} event */
function submit(event) {
  event.preventDefault();
  const input = /** @type {HTMLInputElement} */ (all(".prompt input")[0]);
  const line = input.value.replace(/^\s*>/, "").trim();
  input.value = "";
  if (!line) return;
  act(async (bench) => {
    try {
      await run(bench, line);
    } catch (error) {
      input.value ||= line;
      throw error;
    }
  });
}

function editor() {
  const apply = () => {
    const text = document.querySelector("textarea")?.value ?? "";
    act((bench) => edit(bench, text));
  };
  return html`
    <textarea class="mono" aria-label="Script, one command on each line" spellcheck="false"></textarea>
    ${button("Run as a branch", apply, { classes: "main" })}`;
}

/** @param {Bench} bench */
function output(bench) {
  const lines = bench.help ?? bench.view.output;
  const shown = lines.slice(-OUTPUT_MAX);
  const cutOff = shown.length < lines.length ? `, last ${OUTPUT_MAX} lines` : "";
  const line = (/** @type {string} */ text) =>
    html`<p class=${/^(violated|error)\b/.test(text) ? "bad here" : ""}>${veil(bench, text)}</p>`;
  return html`
    <div>
      <div class="heading"><h2>Output <span>${bench.help ? "all commands" : `of this step${cutOff}`}</span></h2></div>
      <div class="output mono" data-follow=${[bench.session.tree.at, lines.length].join()} tabindex="0" role="group"
        aria-label="Output">${lines.length > 0 ? shown.map(line) : html`<p class="note">This step printed nothing.</p>`}</div>
    </div>`;
}
