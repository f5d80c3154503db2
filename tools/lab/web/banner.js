// The banner with the summary or the violation, a light for each property, and the code that a seeded bug changes.

import { go, replay, replayWithoutBug } from "./actions.js";
import { icon } from "./console/drawing.js";
import { html, nothing } from "./console/vendor/lit-html/lit-html.js";
import { all, button } from "./controls.js";
import { isFinished, secret, veil } from "./progress.js";
import { withCode } from "./prose.js";
import { comments, isAttached } from "./recording.js";
import { isSimple } from "./simple.js";
import { act, bugsOf, change } from "./state.js";
import { bugIn } from "./tree.js";

/** @import { Excerpt, Violation } from "./protocol.js" */
/** @import { Bench } from "./state.js" */

/** @param {Bench} bench */
export function banner(bench) {
  const { violation, summary } = bench.view;
  return html`
    ${bench.lesson ? nothing : html`<h1>${bench.session.title}</h1>`}
    <div class=${violation ? "sentence broken" : "sentence"}>
      <p role="status">${violation ? evidence(bench, violation) : veil(bench, summary)}</p>
      ${violation ? help(bench, violation) : wayForward(bench)}
    </div>
    ${lights(bench)} ${isAttached(bench.session) ? program(bench) : nothing} ${bench.lesson ? nothing : comment(bench)}`;
}

/** @param {Bench} bench */
const program = ({ view: { errors } }) => html`
  <p class="program moves">
    ${button("Replay with your program", () => act(replay), { classes: "main" })}
    Your program is attached. Edit and save it, and replay the same steps.
    ${errors.length > 0 ? html`<span class="warn">Steps that are no longer possible: ${errors.length}.</span>` : nothing}
  </p>`;

/**
 * Leads from an earlier step to the end of the branch, such as its violation.
 * @param {Bench} bench
 */
function wayForward({ session: { tree }, lesson, isPlaying }) {
  const broken = tree.path(tree.tip).find((id) => tree.nodes[id].broken);
  if (isPlaying || tree.at === tree.tip || (lesson && broken === undefined)) return nothing;
  const label = broken === undefined ? "Skip to the end" : "Return to the violation";
  return button(label, () => act((on) => go(on, broken ?? tree.tip)));
}

/** @type {(bench: Bench, violation: Violation) => unknown} */
function evidence(bench, { evidence }) {
  const { view } = bench;
  const { tree } = bench.session;
  const names = view.properties
    .filter(({ broken }) => broken)
    .map(({ id, name }) => (isSimple(bench) ? name : `${name} (${id})`));
  const link = (/** @type {number} */ step) => {
    const id = tree.path(tree.at)[step];
    return button(`step ${step + 1}`, () => act((on) => go(on, id)), {
      classes: "cite",
      title: "Go to this step",
    });
  };
  return html`
    <b>${names.join(" and ")} ${names.length > 1 ? "are" : "is"} broken.</b>
    ${evidence.map(({ text, step }) => html`${link(step)} ${withDetails(text)} `)}`;
}

/**
 * Shows a sentence, and its further lines as they are, such as a stack trace.
 * @param {string} text
 */
function withDetails(text) {
  const [first, ...rest] = text.split("\n");
  return [
    withCode(first),
    rest.length > 0 ? html`<samp class="mono" tabindex="0">${rest.join("\n")}</samp>` : nothing,
  ];
}

/** @type {(bench: Bench, violation: Violation) => unknown} */
function help(bench, { terms }) {
  const { tree } = bench.session;
  const canReplay = bugIn(tree.steps(tree.at)) && !secret(bench);
  return html`
    <div class="help">
      <details>
        <summary>What the words mean</summary>
        <dl>${terms.map(([term, meaning]) => html`<div><dt>${term}</dt> <dd>${meaning}</dd></div>`)}</dl>
      </details>
      ${revealedBug(bench) ? button("Show the code", () => all(".code")[0]?.focus()) : nothing}
      ${canReplay ? button("Replay without the bug", () => act(replayWithoutBug)) : nothing}
    </div>`;
}

/**
 * The checks stop at the first violation, so the other lights go out.
 * @param {Bench} bench
 */
const lights = ({ view }) => html`
  <div class="lights">
    ${button("Properties", () => change({ dialog: "properties" }), { classes: "link" })}
    ${view.properties.map(({ id, name, text, broken }) => {
      const [style, sign, verdict] = broken
        ? ["broken", icon("cross"), "is broken"]
        : view.violation
          ? ["off", nothing, "isn't checked any more"]
          : ["", icon("tick"), "holds"];
      return html`
        <span class=${`light ${style}`} title=${`${id} ${verdict}: ${text}`}
          >${sign}${name} <small>${id}</small><span class="unseen"> ${verdict}</span></span>`;
    })}
  </div>`;

/** @param {Bench} bench */
function revealedBug(bench) {
  const isOver = bench.view.violation || (bench.lesson && isFinished(bench));
  return isOver && !secret(bench) ? bugsOf(bench).find(({ name }) => name === bench.view.bug) : undefined;
}

/** @param {Bench} bench */
export function bugCode(bench) {
  const bug = revealedBug(bench);
  if (!bug) return nothing;
  return html`
    <section class="code card pad" tabindex="-1">
      <h2>The code that the bug changes</h2>
      <p>${bug.text} The programs that ship contain no seeded bugs.</p>
      ${bug.code.map(excerpt)}
    </section>`;
}

/** @param {Excerpt} excerpt */
const excerpt = ({ file, first, marked, lines }) => html`
  <p class="soft mono">${file}:${marked}</p>
  <pre tabindex="0">${lines.map((line, i) => (first + i === marked ? html`<mark>${line}</mark>${"\n"}` : `${line}\n`))}</pre>`;

/**
 * The script's newest comment, up to the present step.
 * @param {Bench} bench
 */
function comment({ session: { tree } }) {
  const notes = [...tree.steps(tree.at).map((step) => step.notes), tree.nodes[tree.at].tail];
  const texts = notes.map((lines) =>
    comments(lines)
      .map((line) => line.replace(/^\s*#\s?/, ""))
      .join(" "),
  );
  const text = texts.findLast((one) => one.trim());
  return text ? html`<p class="comment card" aria-live="polite">${text}</p>` : nothing;
}
