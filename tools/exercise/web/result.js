// Draws the judge's progress and its report.

import { html, nothing } from "../lab/console/vendor/lit-html/lit-html.js";
import { toBase64 } from "../lab/encoding.js";
import { withCode } from "../lab/prose.js";

/** @import { Editor } from "./editor.js" */
/** @import { Progress, Report } from "./protocol.js" */

/** @param {Progress} progress */
export const progress = ({ stage, done, total }) => html`
  <label>${stage} <progress max=${total} value=${done}></progress></label>`;

/**
 * Draws a sentence and the lines after it. Those of a stack trace lead into the editor.
 * @type {(text: string, editor: Editor) => unknown}
 */
export function explanation(text, editor) {
  const [sentence, ...rest] = text.split("\n");
  const link = (/** @type {string} */ line) =>
    html`<button type="button" class="link" @click=${() => editor.goTo(Number(line))}>line ${line}</button>`;
  const parts = rest.join("\n").split(/(?<=^\s*at )line (\d+)/m);
  return html`
    <p>${withCode(sentence)}</p>
    ${rest.length > 0 ? html`<pre>${parts.map((part, i) => (i % 2 ? link(part) : part))}</pre>` : nothing}`;
}

/** @type {(report: Report, editor: Editor) => unknown} */
export function report({ stages, failure }, editor) {
  const passed = html`
    <ul class="stages">${stages.map(({ name, summary }) => html`<li><b>${name}</b>: ${summary}</li>`)}</ul>`;
  if (!failure) return passed;
  const address = `../lab/index.html#text=${toBase64(new TextEncoder().encode(failure.script))}`;
  return html`
    <div class="evidence">${failure.evidence.map((text) => explanation(text, editor))}</div>
    <a class="button main" href=${address} target="_blank">Open in the laboratory</a>
    <details open>
      <summary>The steps, from ${failure.stage}</summary>
      <pre class="trace">${failure.trace.join("\n")}</pre>
    </details>
    ${passed}`;
}
