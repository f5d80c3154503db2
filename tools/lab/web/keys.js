// Keyboard shortcuts. They are off while somebody types, and with Ctrl, Alt or Meta, which belong to the browser.

import { copyLink, fork, nextBranch, run, save, step, toggleComparison } from "./actions.js";
import { all } from "./controls.js";
import { toggleText } from "./messages.js";
import { toggleEditor } from "./script.js";
import { deliverAll } from "./stage.js";
import { act, backlog, bugsOf, change, state } from "./state.js";

/** @import { Bench } from "./state.js" */

/** @type {{ key: string, text: string, press: () => void }[]} */
export const SHORTCUTS = [
  { key: "k", text: "Go one step back", press: () => act((bench) => step(bench, -1)) },
  { key: "j", text: "Go one step forward", press: () => act((bench) => step(bench, 1)) },
  { key: "n", text: "Highlight the next pending message", press: () => act(nextMessage) },
  { key: "d", text: "Deliver the highlighted message", press: () => act((bench) => handle(bench, 0)) },
  { key: "x", text: "Drop it", press: () => act((bench) => handle(bench, 1)) },
  { key: "u", text: "Duplicate it", press: () => act((bench) => handle(bench, 2)) },
  { key: "a", text: "Deliver all messages", press: () => act(deliverAll) },
  { key: "f", text: "Fork: try a different move", press: () => act(fork) },
  { key: "g", text: "Go to the next branch", press: () => act(nextBranch) },
  { key: "c", text: "Compare two branches", press: () => act(toggleComparison) },
  {
    key: "b",
    text: "Switch a seeded bug on or off",
    press: () => state.bench && bugsOf(state.bench).length > 0 && change({ dialog: "bugs" }),
  },
  { key: "t", text: "Show the messages as text, or as a diagram", press: toggleText },
  { key: "i", text: "Go to the lesson's instructions", press: () => focus(".lesson .next", ".lesson") },
  { key: "/", text: "Type a command", press: openPrompt },
  { key: "e", text: "Edit the script", press: () => act(toggleEditor) },
  { key: "s", text: "Save this branch as a script", press: () => act(save) },
  { key: "l", text: "Copy a link to this session", press: () => act(copyLink) },
  {
    key: "o",
    text: "Open a lesson, puzzle, script or file",
    press: () => state.catalog && change({ dialog: "open" }),
  },
  { key: "?", text: "Show this list", press: () => change({ dialog: "keys" }) },
];

/** @param {KeyboardEvent} event */
export function onKey(event) {
  const target = /** @type {HTMLElement} */ (event.target);
  if (event.ctrlKey || event.altKey || event.metaKey || state.dialog) return;
  const isTyping = target.matches("input:not([type=file]), textarea");
  if (event.key === "Escape") {
    if (isTyping) focus(".stage .next", "main");
    change({ notice: "" });
  }
  if (isTyping) return;
  // A button in a drawing doesn't react to these keys by itself.
  const isClick = ["Enter", " "].includes(event.key) && target.matches("[role=button]");
  const shortcut = SHORTCUTS.find(({ key }) => key === event.key);
  if (isClick || shortcut) event.preventDefault();
  if (isClick) target.dispatchEvent(new MouseEvent("click", { bubbles: true }));
  // A key that is held down must not pile up actions that go on after its release.
  if (!event.repeat || backlog() === 0) shortcut?.press();
}

/** @param {string[]} selectors */
const focus = (...selectors) => selectors.flatMap((selector) => all(selector))[0]?.focus();

/** Returns the place of the highlighted message: the one with the focus, or else the first. */
const highlighted = () =>
  Math.max(
    0,
    all(".message").findIndex((item) => item.contains(document.activeElement)),
  );

function openPrompt() {
  change({ hasDebugger: true });
  focus(".prompt input");
}

function nextMessage() {
  const items = all(".message");
  if (items.length > 0) all("button", items[(highlighted() + 1) % items.length])[0]?.focus();
}

/**
 * Makes one of the moves of the highlighted message.
 * @type {(bench: Bench, move: number) => Promise<void>}
 */
function handle(bench, move) {
  const item = bench.view.rows.flatMap((row) => row.pending).filter(({ kind }) => kind === "message")[
    highlighted()
  ];
  if (!item) throw new Error("No message is pending. Fire a timer, or make one of the moves under a name.");
  return run(bench, item.moves[move].line);
}
