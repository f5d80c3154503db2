// The board of a large cluster: groups down, nodes across, and a line that joins the replicas of a group.

import { html, nothing, svg } from "/vendor/lit-html/lit-html.js";
import { app } from "./control.js";
import { count, shape } from "./shapes.js";
import { boardTable } from "./tables.js";

/** @import { Group, Node } from "/picture" */

const NAME = 112;
const NUMBERS = 196;
const ROW = 25;
const HEAD = 30;
/** Minimum width of a node's column. A wider board is scrolled. */
const COLUMN_MIN = 13;
/** From this number of groups on, those with problems come first. */
const MANY = 40;

const MARKS = { leader: "leads", follower: "follows", behind: "is behind", down: "is down" };

export function board() {
  if (app.state.table)
    return html`<section class="card board"><div class="tables">${boardTable()}</div></section>`;
  const { nodes } = app.picture;
  const column = Math.max(
    (app.state.widths.board - NAME - NUMBERS - 12) / Math.max(nodes.length, 1),
    COLUMN_MIN,
  );
  const width = Math.floor(NAME + NUMBERS + column * nodes.length);
  const toX = (/** @type {number} */ node) =>
    Math.round((NAME + (nodes.findIndex(({ id }) => id === node) + 0.5) * column) * 10) / 10;
  const groups = [...app.picture.groups];
  if (groups.length > MANY) groups.sort((a, b) => worry(b) - worry(a));
  const height = HEAD + groups.length * ROW;
  const drained = nodes.filter((node) => node.drained).map((node) => `n${node.id}`);
  return html`
    <section class="card board" aria-label="Groups and their nodes">
      <div class="scroll">
        <svg width=${width} height=${height + 2} role="group">
          ${nodes.map((node, i) => nodeHead(node, toX(node.id), column, i, height))}
          ${["slots/s", "shards", "behind"].map(
            (text, i) => svg`
            <text class="end" x=${width - NUMBERS + 66 + i * 62} y=${HEAD - 9}>${text}</text>`,
          )}
          ${groups.map((group, i) => line(group, HEAD + i * ROW, width, toX))}
        </svg>
      </div>
      <p class="legend">${legend()}${drained.length ? html`<span>drained for maintenance: ${drained.join(", ")}</span>` : nothing}</p>
    </section>`;
}

/**
 * How urgently somebody should look at a group.
 * @param {Group} group
 */
const worry = (group) =>
  (group.serves ? 0 : 4) +
  (group.members.some((member) => member.mark === "down") ? 2 : 0) +
  (group.behind > 0 ? 1 : 0);

/**
 * @param {Node} node
 * @param {number} x
 * @param {number} column
 * @param {number} i
 * @param {number} height
 */
function nodeHead(node, x, column, i, height) {
  // Names that would touch each other are left out, but never that of a silent node.
  const every = column < 16 ? 5 : column < 22 ? 2 : 1;
  const isShown = !node.up || every === 1 || i === 0 || (i + 1) % every === 0;
  return svg`
    ${node.up ? nothing : svg`<rect class="column" x=${x - column / 2} y="6" width=${column} height=${height - 6} rx="5"></rect>`}
    ${isShown ? svg`<text class=${`node ${node.up ? "" : "warn bold"}`} x=${x} y=${HEAD - 9}>n${node.id}</text>` : nothing}
    ${node.drained ? svg`<path class="drained" d=${`M${x - column / 2 + 1} ${HEAD - 3}h${column - 2}`}><title>n${node.id} is drained</title></path>` : nothing}`;
}

/**
 * @param {Group} group
 * @param {number} top
 * @param {number} width
 * @param {(node: number) => number} toX
 */
function line(group, top, width, toX) {
  const y = top + ROW / 2;
  const isOn = group.id === app.picture.focus.group;
  const places = group.members.map((member) => toX(member.node));
  const members = group.members.map((member) => `n${member.node} ${MARKS[member.mark]}`).join(", ");
  const isDown = group.members.some((member) => member.mark === "down");
  const behind = group.serves ? (isDown ? "down" : count(group.behind)) : "stopped";
  const numbers = [count(group.rate), count(group.shards), behind];
  return svg`
    <g class=${`team ${isOn ? "on" : ""}`} role="button" tabindex="0" aria-pressed=${isOn}
      aria-label=${`${group.name}: ${members}`} @click=${() => app.choose(group.id)}>
      <rect class="touch" x="1" y=${top + 0.5} width=${width - 2} height=${ROW - 1} rx="6"></rect>
      <text class="title" x="12" y=${y + 4.5}>${group.name}</text>
      <path class="join" d=${`M${Math.min(...places)} ${y}H${Math.max(...places)}`}></path>
      ${group.members.map(
        (member, i) => svg`<g class="member">
        <title>n${member.node} ${MARKS[member.mark]}</title><circle class="ground" cx=${places[i]} cy=${y} r="9"></circle>
        ${sign(member.mark, places[i], y)}</g>`,
      )}
      ${numbers.map(
        (text, i) => svg`
        <text class=${`mono end ${i === 2 && text !== "0" ? "warn bold" : ""}`} x=${width - NUMBERS + 66 + i * 62} y=${y + 4}>${text}</text>`,
      )}
    </g>`;
}

/**
 * @param {keyof typeof MARKS} mark
 * @param {number} x
 * @param {number} y
 */
function sign(mark, x, y) {
  if (mark === "leader") return shape("crown", x, y, "");
  if (mark === "down") return shape("cross", x, y, "");
  if (mark === "behind")
    return svg`<circle class="ring" cx=${x} cy=${y} r="5.5"></circle>${shape("behind", x, y, "")}`;
  return svg`<circle cx=${x} cy=${y} r="5"></circle>`;
}

const legend = () =>
  /** @type {(keyof typeof MARKS)[]} */ (Object.keys(MARKS)).map(
    (mark) => html`
    <span><svg class="icon" viewBox="-12 -12 24 24" aria-hidden="true"><g class="member">${sign(mark, 0, 0)}</g></svg>${MARKS[mark]}</span>`,
  );
