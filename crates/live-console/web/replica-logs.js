// Draws the logs of the replicas of a group: the same slots of each log, one below the other.

import { html, nothing, svg } from "/vendor/lit-html/lit-html.js";
import { app } from "./control.js";
import { cut, duration, shape } from "./shapes.js";

/** @import { ClientRow, Focus, ReplicaRow } from "/picture" */

/** Width of a slot with the space to the next one. */
export const SLOT = 28;
const CELL = 24;

/** What the letters of `ReplicaRow.slots` mean. */
export const STATES = /** @type {Record<string, string>} */ ({
  v: "voted",
  c: "chosen",
  a: "applied",
  ".": "empty",
  "-": "compacted",
});

/**
 * The slots of the log that are shown.
 * @typedef {object} Columns
 * @property {number[]} early The slots around those of the drawing, if they are no longer among the newest.
 * @property {number[]} late The newest slots.
 * @property {number[]} marked The slots of the drawing.
 */

/** @type {(from: number, end: number) => number[]} */
const range = (from, end) => Array.from({ length: end - from }, (_, i) => from + i);

/**
 * Chooses the slots to show.
 * @param {Focus} focus
 * @param {number} room Number of columns.
 * @param {number[]} marked
 * @returns {Columns}
 */
export function columns(focus, room, marked) {
  const end = focus.from + focus.count;
  const newest = (/** @type {number} */ count) => range(Math.max(end - count, focus.from), end);
  if (marked.length === 0 || marked[0] >= end - room) return { early: [], late: newest(room), marked };
  const first = Math.max(marked[0] - (room > 6 ? 2 : 0), 1);
  const early = range(first, first + room / 3);
  // One column separates the two parts.
  return { early, late: newest(room - early.length - 1), marked };
}

/**
 * @param {Focus} focus
 * @param {Columns} shown
 * @param {number} slots Number of columns.
 * @param {number[]} rows The height of each row: first the client, if there is one, then the replicas.
 * @param {number} height The height of the legend.
 */
export function replicaLogs(focus, { early, late, marked }, slots, rows, height) {
  const replicas = rows.slice(rows.length - focus.replicas.length);
  const skip = early.length ? early.length + 1 : 0;
  const toX = (/** @type {number} */ slot) =>
    (slot < late[0] ? slot - early[0] : slot - late[0] + skip) * SLOT + 8;
  return html`
    <svg class="log" width=${slots * SLOT + 16} height=${height + 26} role="group" aria-label="Slots of the log">
      <defs>
        <pattern id="hatch" width="5" height="5" patternUnits="userSpaceOnUse" patternTransform="rotate(45)">
          <rect class="ground" width="5" height="5"></rect><path class="hatch" d="M0 0V5"></path>
        </pattern>
      </defs>
      ${rows.slice(1).map((y, i) => svg`<path class="line" d=${`M0 ${(y + rows[i]) / 2}H${slots * SLOT + 16}`}></path>`)}
      ${focus.client ? answers(focus.client, slots, rows[0]) : nothing}
      ${[...early, ...late].map((slot) => column(focus, slot, marked, toX(slot), replicas))}
      ${skip ? replicas.map((y) => svg`<text class="tick" x=${early.length * SLOT + 8 + CELL / 2} y=${y + 3}>…</text>`) : nothing}
      ${ballots(focus, late[0], toX, replicas, height)}
      ${focus.replicas.map((replica, i) =>
        replica.up || !replica.slots
          ? nothing
          : svg`<text class="small seen" x="8" y=${replicas[i] + 29}>${lastSeen(replica, slots > 6)}</text>`,
      )}
      ${legend(focus, slots * SLOT, height + 17)}
    </svg>`;
}

/**
 * Describes the log of a replica that doesn't answer.
 * @param {ReplicaRow} replica
 * @param {boolean} hasRoom
 */
function lastSeen({ end, silent_ms }, hasRoom) {
  const ago = silent_ms < 1000 ? "" : ` ${duration(Math.floor(silent_ms / 1000) * 1e6)} ago`;
  return `${hasRoom && end > 1 ? `ends at slot ${end - 1}, ` : ""}as last seen${ago}`;
}

/**
 * A slot in all logs, as one button.
 * @param {Focus} focus
 * @param {number} slot
 * @param {number[]} marked
 * @param {number} x
 * @param {number[]} rows
 */
function column(focus, slot, marked, x, rows) {
  const last = focus.from + focus.count - 1;
  const isMarked = marked.includes(slot);
  // Every third number fits.
  const near = marked.find((other) => Math.abs(other - slot) < 2);
  const isNumbered = near === undefined ? (last - slot) % 3 === 0 : near === slot;
  const entry = focus.entries.find(([at]) => at === slot)?.[1] ?? "";
  const letters = focus.replicas.map(
    ({ slots, earlier }) =>
      (slot < focus.from ? earlier.find(([end]) => slot < end)?.[1] : slots[slot - focus.from]) ?? ".",
  );
  const states = focus.replicas.map(({ node }, i) => `n${node} ${STATES[letters[i]] ?? "unknown"}`);
  const top = rows[0] - 36;
  return svg`
    <g class=${isMarked ? "slot marked" : "slot"} role="button" tabindex=${slot === last ? 0 : -1} aria-label=${`Slot ${slot}: ${states.join(", ")}`}
      @click=${() => app.openSlot(focus.group, slot)}>
      <title>Slot ${slot}${entry ? `: ${cut(entry, 200)}` : ""}</title>
      <rect class="touch" x=${x - 2} y=${top} width=${SLOT} height=${rows[rows.length - 1] - top + 22} rx="5"></rect>
      ${isNumbered ? svg`<text class="tick mono" x=${x + CELL / 2} y=${top + 15}>${slot}</text>` : nothing}
      ${letters.map((letter, i) => cell(letter, x, rows[i], focus.replicas[i].up))}
    </g>`;
}

/** @type {(letter: string, x: number, y: number, isUp: boolean) => unknown} */
const cell = (letter, x, y, isUp) => svg`
  <g class=${isUp ? "" : "old"}>
    <rect class=${`cell ${STATES[letter] ?? "empty"}`} x=${x} y=${y - 15} width=${CELL} height="30" rx="4"></rect>
    ${letter === "a" ? shape("tick", x + CELL / 2, y, "on") : nothing}
  </g>`;

/**
 * A client's requests, and which answers the group still keeps for it.
 * @param {ClientRow} client
 * @param {number} slots
 * @param {number} y
 */
function answers(client, slots, y) {
  const requests = client.requests.slice(-slots);
  return requests.map((request, i) => {
    const x = (i + slots - requests.length) * SLOT + 8 + CELL / 2;
    const tries = request.attempts > 1 ? `${request.attempts} attempts` : "";
    const state = {
      acknowledged: "the group keeps no answer",
      kept: "the group keeps the answer, in case that the client asks again",
      open: "no answer yet",
    };
    return svg`
      <g class=${`request ${request.state}`}>
        <title>Request ${request.number}: ${state[request.state]}${tries && `, ${tries}`}</title>
        <circle cx=${x} cy=${y} r="10.5"></circle>
        ${(requests.length - 1 - i) % 3 === 0 ? svg`<text class="tick mono" x=${x} y=${y - 21}>${request.number}</text>` : nothing}
        ${tries ? svg`<text class="tries" x=${x} y=${y + 26}>×${request.attempts}</text>` : nothing}
      </g>`;
  });
}

/**
 * Lines where a new ballot begins.
 * @param {Focus} focus
 * @param {number} first
 * @param {(slot: number) => number} toX
 * @param {number[]} rows
 * @param {number} height
 */
function ballots(focus, first, toX, rows, height) {
  // The first one that is known may have begun earlier.
  const shown = focus.ballots
    .slice(1)
    .filter(([slot]) => slot > first)
    .slice(-2);
  return shown.map(([slot, ballot], i) => {
    const before = focus.ballots[focus.ballots.findIndex(([at]) => at === slot) - 1];
    const x = toX(slot) - 2;
    // Labels at the ends would be cut off.
    const isLate = toX(slot) - toX(first) > SLOT * 10;
    const hasRoom = toX(slot) - toX(first) > SLOT;
    return svg`
      <path class="ballot" d=${`M${x} ${rows[0] - 24}V${height - 4}`}></path>
      ${before && i === 0 && hasRoom && !isLate ? svg`<text class="ballot end" x=${x - 4} y=${height - 8}>${before[1]}</text>` : nothing}
      <text class=${`ballot bold ${isLate ? "end" : ""}`} x=${isLate ? x - 5 : x + 5} y=${height - 8}>${ballot}</text>`;
  });
}

/**
 * What the cells mean, as far as there is room.
 * @param {Focus} focus
 * @param {number} width
 * @param {number} y
 */
function legend(focus, width, y) {
  const hasCompacted = focus.replicas.some((replica) => replica.slots.includes("-"));
  let end = 8;
  const cells = (hasCompacted ? [..."vca.-"] : [..."vca."]).map((letter) => {
    const x = end;
    end += 22 + STATES[letter].length * 6;
    if (end > width + 16) return nothing;
    return svg`
      <rect class=${`cell ${STATES[letter]}`} x=${x} y=${y - 9} width="11" height="11" rx="2.5"></rect>
      ${letter === "a" ? svg`<path class="tick on" d=${`M${x + 2.5} ${y - 3.5}l2 2.2 4-4.6`}></path>` : nothing}
      <text class="small" x=${x + 15} y=${y}>${STATES[letter]}</text>`;
  });
  if (!focus.client || end + 80 > width + 16) return cells;
  return [
    cells,
    svg`<g class="request kept"><circle cx=${end + 6} cy=${y - 3.5} r="5"></circle></g>
      <text class="small" x=${end + 15} y=${y}>answer kept</text>`,
  ];
}
