// The page of `kvctl console`. It draws the pictures that the console sends, and knows nothing about clusters
// itself. The state is in control.js; each module draws one part of it.

import { html, nothing, render } from "/vendor/lit-html/lit-html.js";
import { board } from "./board.js";
import { app } from "./control.js";
import { files } from "./files.js";
import { header, sentence } from "./header.js";
import { listen } from "./keys.js";
import { minute } from "./minute.js";
import { overview } from "./overview.js";
import { shards } from "./ring.js";
import { isLarge } from "./shapes.js";
import { sheet } from "./sheets.js";
import { stage } from "./stage.js";
import { offers, tries } from "./try.js";

/** @import { State } from "./control.js" */
/** @import { Picture } from "/picture" */

const root = document.documentElement;
/** How long a life draws itself. */
const DRAW_MS = 1600;

function page() {
  const { page, picture, link } = app.state;
  // Before a node answers, there is nothing to draw.
  const hasNodes = picture !== null && picture.nodes.length > 0;
  const isOld = page === "live" && (link === "ended" || link === "refused");
  return html`
    ${header()}
    <main class=${`${page} ${isOld ? "stale" : ""}`}>
      ${page === "files" ? files() : nothing}
      ${page === "live" || picture ? sentence() : nothing}
      ${hasNodes && page === "live" ? offers() : nothing}
      ${hasNodes && isLarge() ? board() : nothing}
      ${hasNodes ? [stage(), shards(), minute(), page === "live" ? tries() : nothing, overview()] : nothing}
    </main>
    ${sheet()}`;
}

/** The dialog that was opened last. @type {State["sheet"]} */
let opened = null;

function draw() {
  render(page(), document.body);
  unveil(app.state.life?.id);
  const dialog = document.querySelector("dialog");
  const { sheet } = app.state;
  // The browser may close a dialog by itself, so only a new one is opened.
  if (sheet && sheet !== opened && !dialog?.open) dialog?.showModal();
  if (!sheet) dialog?.close();
  opened = sheet;
}

/** The life that was drawn last. */
let unveiled = "";

/**
 * A new life draws itself once: the curtain in front of it moves away again.
 * @param {string | undefined} life
 */
function unveil(life = "") {
  if (life === unveiled) return;
  unveiled = life;
  if (root.dataset.frozen !== undefined || matchMedia("(prefers-reduced-motion: reduce)").matches) return;
  document.querySelector(".curtain")?.animate({ transform: ["none", "scaleX(0)"] }, DRAW_MS);
}

/** Measures the room for the drawings, since the places of their captions depend on it. */
function measure() {
  const width = document.querySelector(".stage")?.clientWidth ?? app.state.width;
  const { widths } = app.state;
  const chart = document.querySelector(".chart")?.clientWidth ?? widths.chart;
  const board = document.querySelector(".board")?.clientWidth ?? widths.board;
  const isSame = width === app.state.width && chart === widths.chart && board === widths.board;
  if (!isSame) app.change({ width, widths: { board, chart } });
}

/**
 * Draws a picture without a server.
 * @param {Picture | null} picture
 * @param {Partial<State>} options
 */
export function freeze(picture, options = {}) {
  app.draw = draw;
  const info = { v: 1, demo: true, version: "0.1.0", load: 20, worlds: ["live"] };
  app.change({ picture, life: picture?.life ?? null, info, link: "open", ...options });
  measure();
}

function start() {
  let isDue = false;
  // However many changes there are, the page is drawn once a frame.
  app.draw = () => {
    if (isDue) return;
    isDue = true;
    requestAnimationFrame(() => {
      isDue = false;
      draw();
      measure();
    });
  };
  listen();
  addEventListener("resize", measure);
  addEventListener("hashchange", () => app.go());
  document.addEventListener("visibilitychange", () => app.live.restart());
  addEventListener("dragover", (event) => event.preventDefault());
  addEventListener("drop", (event) => {
    event.preventDefault();
    void app.player.open(event.dataTransfer?.files[0]);
  });
  app.go();
}

if (root.dataset.frozen === undefined) start();
