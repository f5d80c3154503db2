// The cards below the drawings: the members of all groups, keys that expire, watchers, and the newest snapshot.

import { html, nothing } from "/vendor/lit-html/lit-html.js";
import { app } from "./control.js";
import { count, cut, duration, tint } from "./shapes.js";
import { table } from "./tables.js";

/** @import { Activity, Members, Membership, Snapshot } from "/picture" */

/** Width of the time axis of a snapshot. */
const AXIS = 120;

export function overview() {
  const { members, activity } = app.picture;
  if (!members && !activity) return nothing;
  return html`
    <div class="overview">
      ${members ? card("members", memberList(members)) : nothing}
      ${activity?.expiring.length ? card("expiring", expiring(activity)) : nothing}
      ${activity?.watchers ? card("watchers", watchers(activity)) : nothing}
      ${activity?.snapshot ? card("snapshot", snapshot(activity.snapshot)) : nothing}
    </div>`;
}

/** @type {(name: string, content: unknown) => unknown} */
const card = (name, content) =>
  html`<section class=${`card ${name}`} tabindex="0" aria-label=${name}>${content}</section>`;

/** @param {number} id */
const groupName = (id) =>
  html`<span class=${`dot ${tint(id)}`}></span>${id === 0 ? "shardmaster" : `group ${id}`}`;

/** @param {number[]} nodes */
const names = (nodes) => nodes.map((node) => `n${node}`).join(" ");

/** @param {Members} members */
function memberList({ groups, waiting }) {
  const row = (/** @type {Membership} */ { id, voters, standbys, desired, pinned, progress }) => [
    groupName(id),
    names(voters),
    names(standbys),
    progress
      ? html`<span class="warn">is moving to ${names(desired)}, and ${progress}</span>`
      : `as desired${pinned ? ", pinned" : ""}`,
  ];
  const changingFirst = [...groups].sort((a, b) => Number(!a.progress) - Number(!b.progress));
  return html`
    ${table("Members", ["group", "voters", "standbys", "state"], changingFirst.map(row))}
    ${waiting.map((text) => html`<p class="warn">${text}</p>`)}`;
}

/** @param {number} seconds */
function timeLeft(seconds) {
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7200 ? `${count(seconds / 60)} min` : `${count(seconds / 3600)} h`;
}

/** @param {Activity} activity */
const expiring = (activity) =>
  table(
    "Locks and keys that expire",
    ["key", "expires in", "version or token", "holder"],
    activity.expiring.map(({ key, ttl_s, version, holder }) => [
      html`<code title=${key}>${cut(key, 28)}</code>`,
      timeLeft(ttl_s),
      version,
      holder,
    ]),
  );

/** @param {Activity} activity */
function watchers({ watchers, watched }) {
  const rows = watched.map(({ key, prefix, watchers }) => [
    key ? html`${prefix ? "prefix" : "key"} <code title=${key}>${cut(key, 28)}</code>` : "all keys",
    count(watchers),
  ]);
  const others = watched.reduce((left, row) => left - row.watchers, watchers);
  return table("Watches", ["of", "watchers"], others > 0 ? [...rows, ["others", count(others)]] : rows);
}

/** @param {Snapshot} snapshot */
function snapshot({ id, groups }) {
  const end = Math.max(1, ...groups.map(({ closed_us }) => closed_us?.[1] ?? 0));
  const toX = (/** @type {number} */ us) => Math.round((us / end) * AXIS);
  /** @type {(group: number, span: [number, number]) => unknown} */
  const bar = (group, [from, to]) => html`
    <svg class=${tint(group)} width=${AXIS + 2} height="10" aria-hidden="true">
      <rect x=${toX(from)} width=${toX(to - from) + 2} height="10" rx="2"></rect>
    </svg> ${duration(to - from)}`;
  const rows = groups.map(({ group, state, closed_us }) => [
    groupName(group),
    state,
    closed_us ? bar(group, closed_us) : "",
  ]);
  return html`
    ${table(`Snapshot ${cut(id, 16)}`, ["group", "state", "closed for"], rows)}
    <p class="soft">It shows a moment at which all groups were closed.</p>`;
}
