// Every drawing as a table, for those who can't see it or want to copy from it.

import { html, nothing } from "/vendor/lit-html/lit-html.js";
import { app } from "./control.js";
import { STATES } from "./replica-logs.js";
import { silence } from "./sequence-diagram.js";
import { count, cut, duration, focused, outage, short } from "./shapes.js";

/** @import { Life, Minute } from "/picture" */

/** @type {(caption: string, heads: string[], rows: unknown[][]) => unknown} */
export const table = (caption, heads, rows) => html`
  <table class="data">
    <caption>${caption}</caption>
    <thead><tr>${heads.map((head) => html`<th scope="col">${head}</th>`)}</tr></thead>
    <tbody>${rows.map((row) => html`<tr>${row.map((cell) => html`<td>${cell}</td>`)}</tr>`)}</tbody>
  </table>`;

/** @param {Life | null} life */
export function logTable(life) {
  const { focus } = app.picture;
  const slots = Array.from({ length: focus.count }, (_, i) => focus.from + i);
  const state = (/** @type {string} */ letter) => STATES[letter] ?? "unknown";
  return html`
    <div>${table(
      `The replicas of ${focused()?.name}`,
      ["node", "role", "promised", "applied below slot", "hash of the state"],
      focus.replicas.map((replica) => [
        `n${replica.node}`,
        replica.up ? replica.role : "down",
        replica.promised ?? "",
        count(replica.applied),
        replica.hash,
      ]),
    )}${life ? lifeTable(life) : nothing}</div>
    ${table(
      "The newest slots",
      ["slot", ...focus.replicas.map((replica) => `n${replica.node}`), "entry"],
      slots.map((slot, i) => [
        slot,
        ...focus.replicas.map(({ slots }) => state(slots[i])),
        cut(focus.entries.find(([at]) => at === slot)?.[1] ?? "", 80),
      ]),
    )}`;
}

/** @param {Life} life */
function lifeTable(life) {
  const { rows, marks, arrows, gaps, ticks } = life;
  const steps = [
    ...marks.map(({ x, row, text }) => ({ x, who: rows[row], what: text })),
    ...arrows.map(({ from, to, text, lost }) => ({
      x: from[0],
      who: `${rows[from[1]]} to ${rows[to[1]]}`,
      what: lost ? `${text} (lost)` : text,
    })),
    ...gaps.map((gap) => ({ x: gap.x, who: "", what: silence(gap) })),
  ];
  const time = (/** @type {number} */ x) => ticks.find((tick) => tick.x === x)?.text ?? "";
  const named = steps.filter(({ what }) => what).sort((a, b) => a.x - b.x);
  return table(
    life.text,
    ["time", "who", "what"],
    named.map(({ x, who, what }) => [time(x), who, what]),
  );
}

export const boardTable = () =>
  table(
    "Groups",
    ["group", "leader", "replicas", "slots/s", "shards", "slots behind"],
    app.picture.groups.map((group) => [
      group.name,
      group.leader === null ? "none" : `n${group.leader}`,
      group.members
        .map(({ node, mark }) => `n${node}${mark === "down" || mark === "behind" ? ` (${mark})` : ""}`)
        .join(", "),
      count(group.rate),
      count(group.shards),
      group.serves ? count(group.behind) : "no majority",
    ]),
  );

export function ringTable() {
  const { groups, ring } = app.picture;
  const owners = groups
    .filter(({ id }) => id > 0)
    .map(({ id, name, shards }) => [name, count(shards) + (outage(id) && `, unavailable: ${outage(id)}`)]);
  const moves = ring.moving.map((it) => [
    it.shard,
    short(it.from),
    short(it.to),
    it.state,
    `${it.percent} %`,
  ]);
  const txns = ring.txns.map((txn) => [
    cut(txn.keys.join(", "), 60),
    txn.parts.map((part) => `${part.shard} (${short(part.group)}): ${part.state}`).join(", "),
    duration(txn.since_ms * 1000),
  ]);
  return html`
    ${table(`${count(ring.shards)} shards, map ${ring.config}: ${ring.change}`, ["group", "shards"], owners)}
    ${moves.length ? table(`${count(ring.moving_count)} moving`, ["shard", "from", "to", "state", "copied"], moves) : nothing}
    ${txns.length ? table("Transactions that hold locks", ["keys", "shards", "since"], txns) : nothing}`;
}

/** @param {Minute} minute */
export function minuteTable({ writes, marks, slowest }) {
  // Ten values are five seconds.
  const rows = Array.from({ length: Math.ceil(writes.length / 10) }, (_, i) => {
    const part = writes.slice(i * 10, i * 10 + 10).filter((value) => value !== null);
    const [from, to] = [60 - i * 5, 55 - i * 5];
    const isThen = (/** @type {{ ago_ms: number }} */ { ago_ms }) =>
      ago_ms <= from * 1000 && ago_ms > to * 1000;
    const events = marks.filter(isThen).map((mark) => mark.text);
    const [write] = slowest.filter(isThen).sort((a, b) => b.life.took_us - a.life.took_us);
    const mean = part.reduce((sum, value) => sum + value, 0) / part.length;
    const show = () => app.show(write.life.id, write.group);
    const slow = write
      ? html`<button class="link" @click=${show}>${cut(write.life.title, 30)}, ${duration(write.life.took_us)}</button>`
      : "";
    return [`${from} to ${to} s ago`, part.length ? count(mean) : "", slow, events.join(", ")];
  });
  return table("Writes per second", ["when", "writes/s", "slowest", "events"], rows.reverse());
}
