// The page of the exercises. The address names an exercise and a draft, but never has code: only the learner's own
// text runs, and only when they ask for it.

import { html, nothing, render } from "../lab/console/vendor/lit-html/lit-html.js";
import { saveAs } from "../lab/encoding.js";
import { Editor } from "./editor.js";
import { download, judge, loadCatalog } from "./judge.js";
import { explanation, progress, report } from "./result.js";
import { earlier, hasUnstored, read, remember, write } from "./storage.js";

/** @import { Exercise, Source } from "./protocol.js" */

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

const editor = new Editor(element("editor"), keep);
const choices = [...document.querySelectorAll("select")];
/** @type {{ name: string, key: string, source: Source }} The open draft. */
let draft;
/** @type {AbortController | undefined} Stops the running judge. */
let running;
/** @type {string | undefined} The text that the result is about. */
let judged;

/**
 * Opens the draft that the address names, or else the last one.
 * @param {Exercise[]} catalog
 */
function follow(catalog) {
  const wanted = new URLSearchParams(location.hash.slice(1)).get("exercise") ?? read("open") ?? "";
  const [name, from = read(`${name}/open`)] = wanted.split("/");
  const exercise = catalog.find((one) => one.name === name) ?? catalog[0];
  const variant = from === "broken" ? from : "starter";
  if (draft?.name !== exercise.name) showStatement(exercise.name);
  draft = { name: exercise.name, key: `${exercise.name}/${variant}`, source: exercise[variant] };
  history.replaceState(null, "", `#exercise=${draft.key}`);
  document.title = `${exercise.title} · Synod exercises`;
  /** @type {(target: string, title: string) => unknown} */
  const link = (target, title) =>
    html`<a href=${`#exercise=${target}`} aria-current=${[draft.name, draft.key].includes(target)}>${title}</a>`;
  render(
    catalog.map((one, i) => link(one.name, `${i + 1}. ${one.title}`)),
    element("exercises"),
  );
  render(
    [link(`${draft.name}/starter`, "Write your own"), link(`${draft.name}/broken`, "Repair a broken one")],
    element("variants"),
  );
  for (const choice of choices) choice.hidden = !choice.dataset.exercises?.split(" ").includes(draft.name);
  element("given").textContent = draft.source.given;
  editor.open(read(draft.key) ?? draft.source.own);
  stop("Press Judge to test this code.");
}

/**
 * Shows the text of the exercise's page in the course.
 * @param {string} name
 */
async function showStatement(name) {
  let content;
  try {
    const response = await download(`../guide/exercises/${name}.html`);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    for (const link of page.querySelectorAll("a")) {
      link.href = new URL(link.getAttribute("href") ?? "", response.url).href;
      link.target = "_blank";
      if (link.matches(".header")) link.replaceWith(...link.childNodes);
    }
    const isForTerminal = (/** @type {Element} */ part) =>
      part.matches("pre") && part.textContent.startsWith("cargo ");
    content = [...page.querySelectorAll("main > :not(.solve)")].filter((part) => !isForTerminal(part));
  } catch (error) {
    content = [Object(error).message];
  }
  if (name !== draft.name) return;
  element("statement").replaceChildren(...content);
  element("statement").parentElement?.scrollTo(0, 0);
}

function keep() {
  write(draft.key, editor.text);
  write("open", draft.name);
  write(`${draft.name}/open`, draft.key.split("/")[1]);
  showWarnings();
}

/** Takes over the edits of another tab, so that this one doesn't overwrite them. */
function synchronize() {
  const text = read(draft.key);
  if (text !== null && text !== editor.text) editor.replace(text);
  showWarnings();
}

function reset() {
  if (!confirm("Replace your code by the text that you started with?")) return;
  editor.replace(draft.source.own);
  keep();
}

function save() {
  const { given, last } = draft.source;
  const logging =
    "// Only answers may go to stdout.\nglobalThis.console = new console.Console(process.stderr);\n\n";
  saveAs(`${draft.name}.mjs`, logging + given + editor.text + last);
}

async function start() {
  running?.abort();
  running = new AbortController();
  const { signal } = running;
  judged = editor.text;
  show("running", "Judging…");
  const job = {
    exercise: draft.name,
    source: { ...draft.source, own: judged },
    earlier: earlier(draft.name),
    choices: choices.filter(({ hidden }) => !hidden).map(({ name, value }) => [name, value]),
  };
  try {
    const result = await judge(job, {
      signal,
      onProgress: (now) => render(progress(now), element("details")),
    });
    const { failure } = result;
    if (failure) remember(job.exercise, failure.script);
    show(
      failure ? "failed" : "passed",
      failure ? `Failed: ${failure.property}` : "Passed",
      report(result, editor),
    );
  } catch (error) {
    if (!signal.aborted) show("failed", "Failed", explanation(Object(error).message, editor));
  }
}

/** @param {string} verdict */
function stop(verdict) {
  running?.abort();
  judged = undefined;
  show("idle", verdict);
}

/** @type {(state: "idle" | "running" | "passed" | "failed", verdict: string, details?: unknown) => void} */
function show(state, verdict, details = nothing) {
  if (state !== "running") running = undefined;
  element("result").className = state;
  element("verdict").textContent = verdict;
  element("stop").ariaDisabled = String(!running);
  render(details, element("details"));
  showWarnings();
}

function showWarnings() {
  element("unstored").hidden = !hasUnstored();
  element("outdated").hidden = judged === undefined || judged === editor.text;
}

try {
  const catalog = await loadCatalog();
  follow(catalog);
  element("loading").remove();
  element("page").hidden = false;
  element("judge").onclick = start;
  element("stop").onclick = () => running && stop("Stopped");
  element("reset").onclick = reset;
  element("download").onclick = save;
  for (const choice of choices) choice.onchange = () => stop("Press Judge to test this code.");
  addEventListener(
    "keydown",
    ({ key, ctrlKey, metaKey, repeat }) => key === "Enter" && (ctrlKey || metaKey) && !repeat && start(),
  );
  addEventListener("hashchange", () => follow(catalog));
  addEventListener("storage", synchronize);
  addEventListener("pageshow", synchronize);
  addEventListener("beforeunload", (event) => hasUnstored() && event.preventDefault());
} catch (error) {
  element("loading").textContent = Object(error).message;
}
