// The messages and events so far, as the console's sequence diagram or as a list.

import { sequenceDiagram } from "./console/sequence-diagram.js";
import { html } from "./console/vendor/lit-html/lit-html.js";
import { all, button } from "./controls.js";
import { LANE_WIDTH, network, STRIP_HEIGHT } from "./network.js";
import { veil } from "./progress.js";
import { change, state } from "./state.js";

/** @import { Diagram, View } from "./protocol.js" */
/** @import { Bench } from "./state.js" */

/** Minimum and maximum distance between two events. */
const [STEP_MIN, STEP_MAX] = [28, 60];
/** The distance between two rows when the diagram is below the stage. */
const ROW_HEIGHT = 62;
/** The diagram's own margins. */
const MARGINS = 52;

/** The sizes that the drawings need, in pixels. `rows` holds the middle of each row. */
export const layout = { stage: 0, width: 0, height: 0, rows: [0] };

/** Measures the page, and returns whether a size has changed. */
export function measure() {
  const [box] = all(".diagram");
  const top = box?.getBoundingClientRect().top ?? 0;
  const rows = all(".beside .party").map((row) => row.getBoundingClientRect());
  const now = {
    stage: all(".stage")[0]?.clientWidth ?? 0,
    width: box?.clientWidth ?? 0,
    height: rows.length > 0 ? (box?.clientHeight ?? 0) : 0,
    rows: rows.map((row) => Math.round(row.top - top + row.height / 2)),
  };
  const hasChanged = JSON.stringify(now) !== JSON.stringify(layout);
  Object.assign(layout, now);
  return hasChanged;
}

export const toggleText = () => change({ asText: !state.asText });

/** @param {View} view */
export const messagesHeading = ({ diagram }) => html`
  <div class="heading">
    <h2>Messages <span>${diagram.text}</span></h2>
    ${button(state.asText ? "As diagram" : "As text", toggleText, { key: "text", classes: "link" })}
  </div>`;

/** @type {(bench: Bench, isBeside: boolean) => unknown} */
export function messages(bench, isBeside) {
  const { view, session } = bench;
  const position = [session.id, session.tree.at, layout.width, state.asText].join();
  const names = view.rows.map(({ name }) => html`<b>${name}</b>`);
  return html`
    ${isBeside || state.asText ? "" : html`<div class="names" aria-hidden="true">${names}</div>`}
    <div class="diagram" data-follow=${position} tabindex="0" role="group" aria-label="Messages">
      ${state.asText ? list(bench) : drawing(bench, isBeside)}
    </div>`;
}

/** @type {(bench: Bench, isBeside: boolean) => unknown} */
function drawing(bench, isBeside) {
  const { diagram, rows: parties } = bench.view;
  // New rows are drawn and measured first.
  if (isBeside && layout.rows.length !== parties.length) return "";
  const rows = isBeside ? layout.rows : parties.map((_, i) => (i + 0.5) * ROW_HEIGHT + 6);
  const height = isBeside ? layout.height : parties.length * ROW_HEIGHT + 6 + STRIP_HEIGHT;
  const lane = diagram.in_transit.length > 0 ? LANE_WIDTH : 0;
  // A few events begin at the left, and leave room for the next ones.
  const room = layout.width - lane;
  const places = Math.max(diagram.width + 1, Math.floor((room - MARGINS) / STEP_MAX));
  const outages = diagram.outages.map((outage) =>
    outage.to > diagram.width ? { ...outage, to: places } : outage,
  );
  const marks = diagram.marks.map((mark) => ({ ...mark, text: veil(bench, mark.text) }));
  const text = `A diagram of the messages: ${diagram.text}. The button “As text” lists them.`;
  // Captions keep away from the console's pauses, so each reset is one.
  const gaps = diagram.resets.map((x) => ({ x, us: 0 }));
  const padded = { ...diagram, gaps, text, marks, outages, width: places };
  const width = Math.max(room, MARGINS + places * STEP_MIN);
  const toX = (/** @type {number} */ x) => MARGINS / 2 + (x * (width - MARGINS)) / places;
  return html`
    <div class="canvas">
      ${network(diagram, bench.view.violation?.steps ?? [], { toX, rows, width: width + lane, height })}
      ${draw(padded, width, rows, height - STRIP_HEIGHT)}<i class="here"></i>
    </div>`;
}

/** Hides the labels that the edge of a scrolled drawing would cut. */
export function hideCutLabels() {
  for (const box of all(".diagram, .lanes")) {
    const frame = box.getBoundingClientRect();
    const labels = all("text.caption", box).map((label) => ({ label, at: label.getBoundingClientRect() }));
    for (const { label, at } of labels)
      label.style.visibility = at.left < frame.left || at.right > frame.right ? "hidden" : "";
  }
}

/**
 * Calls the console's drawing code. A laboratory has no real time, so the parts that show it stay empty.
 * @type {(diagram: Omit<Diagram, "in_transit" | "partitions" | "resets">, width: number, rows: number[], height: number) => unknown}
 */
const draw = (diagram, width, rows, height) =>
  sequenceDiagram(
    { id: "", kind: "write", why: "", rows: [], disks: [], gaps: [], ticks: [], ...diagram },
    { width, rows, height, names: null, hasBareArrows: true },
  );

/** @param {Bench} bench */
function list(bench) {
  const { diagram, rows } = bench.view;
  const events = [
    ...diagram.arrows.map(({ from, to, lost, text }) => ({
      x: to[0],
      text: `${rows[from[1]].name} to ${rows[to[1]].name}${lost ? ", lost" : ""}: ${text}`,
    })),
    ...diagram.in_transit.map(({ from, to, text }) => ({
      x: to[0],
      text: `${rows[from[1]].name} to ${rows[to[1]].name}, in transit: ${text}`,
    })),
    ...diagram.resets.map((x) => ({ x, text: "Reset: a new run begins." })),
    ...diagram.marks
      .filter(({ text }) => text)
      .map(({ x, row, text }) => ({ x, text: `${rows[row].name}: ${text}` })),
  ].sort((a, b) => a.x - b.x);
  if (events.length === 0) return html`<p class="pad soft">Nothing has happened yet.</p>`;
  return html`
    <ol>${events.map(({ text }, i) => html`<li class=${i === events.length - 1 ? "here" : ""}>${veil(bench, text)}</li>`)}</ol>`;
}
