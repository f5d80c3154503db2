// Draws a learner's program: a line for each event, from top to bottom, and below them a card for each node.

import { go } from "./actions.js";
import { html, nothing, svg } from "./console/vendor/lit-html/lit-html.js";
import { all } from "./controls.js";
import { colourOf, field } from "./fields.js";
import { layout } from "./messages.js";
import { moveButton, pending } from "./pending.js";
import { act } from "./state.js";

/** @import { Chart, ChartLine, Row, View } from "./protocol.js" */
/** @import { Bench } from "./state.js" */

/** Maximum distance between two lanes. It has room for a ballot on an arrow. */
const LANE_MAX = 46;
/** Width of the column of step numbers, with a margin. */
const STEPS_WIDTH = 48;
/** The sizes of the text, as in chart.css. */
const SIZES = ["large", "medium", "small"];
/** Minimum height of a chart that scrolls. */
const HEIGHT_MIN = 320;

/** @param {string[]} lanes */
const spacing = (lanes) =>
  Math.max(0, Math.min(LANE_MAX, Math.floor((layout.stage - STEPS_WIDTH) / lanes.length)));

/** @type {(bench: Bench, chart: Chart) => unknown} */
export function programChart(bench, chart) {
  const { view, session } = bench;
  const { lines, term, omitted } = chart;
  const isUsed = (/** @type {Row} */ { name, role }) =>
    role !== "client" || lines.some(({ at, from }) => at === name || from === name);
  const lanes = view.rows.filter(isUsed).map(({ name }) => name);
  const cards = view.rows.filter(
    (row) => row.role !== "client" || (!view.violation && row.moves.length + row.pending.length > 0),
  );
  // The cause of a long wait lies before it.
  const wait = view.violation?.property === "P10" ? view.violation.step : -1;
  const focus = lines.find(({ steps }) => steps.includes(wait)) ?? lines.at(-1);
  const names = lanes.map(
    (name, i) => svg`<text class="name" x=${(i + 0.5) * spacing(lanes)} y="13">${name}</text>`,
  );
  return html`
    <div class="chart" data-follow=${[session.id, session.tree.at].join()}
      tabindex="0" role="group" aria-label="Events">
      <div class="event head">
        <span>step</span><svg width=${lanes.length * spacing(lanes)} height="17">${names}</svg>
        <p>Event <small>${term ? html`arrows show the field <code>${term}</code>` : nothing}</small></p>
        <p>Changes <small><b>on disk</b> · in memory · <del>old</del> <ins>new</ins> · <em>worth a look</em></small></p>
      </div>
      ${omitted > 0 ? html`<p class="soft pad">${omitted} earlier events are left out. Go back to see them.</p>` : nothing}
      ${lines.map((line) => event(view, line, lanes, line === focus))}
    </div>
    <div class="cards">${cards.map((row) => card(view, row))}</div>`;
}

/** Ends the chart with the window, and takes the largest text with which it fits. Otherwise it scrolls. */
export function fitChart() {
  const [chart] = all(".lab:not(.with-lesson) .chart");
  if (!chart) return;
  const room = innerHeight - chart.getBoundingClientRect().top - scrollY;
  chart.style.maxHeight = `${Math.max(HEIGHT_MIN, Math.floor(room))}px`;
  for (const size of SIZES) {
    chart.dataset.size = size;
    if (chart.scrollHeight <= chart.clientHeight) return;
  }
}

/** @type {(view: View, line: ChartLine, lanes: string[], isFocus: boolean) => unknown} */
function event(view, line, lanes, isFocus) {
  const { steps, at, from, sent_in, title, repeats, warnings, replies } = line;
  const step = steps[steps.length - 1];
  const isEvidence = view.violation?.steps.some((named) => steps.includes(named));
  const isClient = view.rows.some(({ name, role }) => role === "client" && [at, from].includes(name));
  // Of a step with many events, only those of clients are evidence.
  const isAlone = isEvidence && view.chart?.lines.filter((other) => other.steps.includes(step)).length === 1;
  const style = warnings.length > 0 ? "suspect" : isAlone || (isEvidence && isClient) ? "evidence" : "";
  const visit = () => act((on) => go(on, on.session.tree.path(on.session.tree.tip)[step]));
  return html`
    <div class=${`event ${style} ${isFocus ? "here" : ""}`}>
      <span title="Go to this step" @click=${visit}>${steps.map((one) => one + 1).join()}</span>
      ${drawing(line, lanes)}
      <p>
        <small>${from ? `${from}→${at}` : at}</small> <b>${title}</b>${repeats > 0 ? ` ×${repeats + 1}` : ""}
        ${line.fields.map(field)}
        ${sent_in !== null && sent_in < steps[0] - 1 ? html`<i>sent in ${sent_in + 1}</i>` : nothing}
      </p>
      <p>
        ${line.changes.length + replies.length > 0 ? html`<small>${at}</small>` : nothing}
        ${warnings.map((text) => html`<em>${text}</em> `)} ${line.changes.map(field)}
        ${replies.length > 0 ? html`<strong>replies to ${replies.join(", ")}</strong>` : nothing}
      </p>
    </div>`;
}

/** @type {(line: ChartLine, lanes: string[]) => unknown} */
function drawing({ kind, at, from, term, down, leaders }, lanes) {
  const toX = (/** @type {string} */ name) => (lanes.indexOf(name) + 0.5) * spacing(lanes);
  const lane = (/** @type {string} */ name) => svg`
    <line class=${`lane ${down.includes(name) ? "off" : ""} ${leaders.includes(name) ? "thick" : ""}`}
      x1=${toX(name)} x2=${toX(name)} y2="100%"></line>`;
  const end = toX(at);
  // A message to the node itself is a loop.
  const start = from === at ? end - 13 : toX(from ?? at);
  const back = Math.sign(start - end) * 6;
  const head = `H${end}m${back} -3l${-back} 3l${back} 3`;
  const circle = `M${end - 4} 8a4 4 0 1 0 8 0a4 4 0 1 0-8 0`;
  const paths = {
    message: from === at ? `M${end} 2H${start}V8${head}` : `M${start} 8${head}`,
    crash: `M${end - 4} 4l8 8m0-8l-8 8`,
    start: `M${end - 4} 12l4-8l4 8z`,
    timer: `${circle}m4-2v2h2`,
    call: circle,
    other: circle,
  };
  return html`
    <svg class=${term ? colourOf(term) : kind === "crash" ? "bad" : ""} width=${lanes.length * spacing(lanes)} height="12">
      ${lanes.map(lane)}<path d=${paths[kind]}></path>
      ${term ? svg`<text class="term" x=${from === at ? end - 30 : start - Math.sign(back) * 20} y="12">${term}</text>` : nothing}
    </svg>`;
}

/** @type {(view: View, row: Row) => unknown} */
function card(view, row) {
  const fields = view.chart?.states[row.name];
  const facts = row.facts.map((text) => html`<p>${text}</p>`);
  const first = view.rows.flatMap(({ pending }) => pending).find(({ kind }) => kind === "message");
  const moves = html`
    <div class="moves">${row.moves.map((move) => moveButton(view, move, row.name))}</div>
    ${pending(view, row, first)}`;
  return html`
    <div class=${`is-${row.status}`} role="group" aria-label=${row.name}>
      <p class="title"><b>${row.name}</b> <span>${row.role}</span></p>
      ${fields ? html`<p>${fields.map(field)}</p><details class="fact"><summary>JSON</summary>${facts}</details>` : facts}
      ${view.violation ? nothing : moves}
    </div>`;
}
