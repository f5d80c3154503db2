// The simple view of a lesson, which has only the controls that the open task needs. The debugger has all of them.

import { before, current, isPuzzle, sharedSteps } from "./progress.js";
import { state } from "./state.js";

/** @import { Move } from "./protocol.js" */
/** @import { Bench } from "./state.js" */

/**
 * Whether a session has a simple view. In a search for a bug or fault, a choice of moves would give the answer away.
 * @param {Bench} bench
 */
export const hasSimpleView = ({ lesson }) =>
  lesson !== null && !isPuzzle(lesson) && !lesson.secret && lesson.hidden.length === 0;

/** @param {Bench} bench */
export const isSimple = (bench) => hasSimpleView(bench) && !state.hasDebugger;

/**
 * Whether the learner has made a move in the lesson.
 * @param {Bench} bench
 */
export const hasMoved = ({ lesson, session: { tree } }) =>
  tree.leaves().length > 1 || tree.path(tree.tip).length !== lesson?.begin.steps.length;

/**
 * Returns the commands that solve the open task, if a task is open.
 * @param {Bench} bench
 */
export function taskLines(bench) {
  const index = current(bench);
  const solution = bench.lesson?.sections[index]?.solution;
  if (!bench.lesson || !solution) return [];
  return solution.steps.slice(sharedSteps(solution, before(bench.lesson, index))).map(({ line }) => line);
}

/**
 * Returns the next command of a recorded run, up to the end of the open task.
 * @param {Bench} bench
 */
export function nextRecorded(bench) {
  const { tree } = bench.session;
  const steps = bench.lesson?.sections[current(bench)]?.solution?.steps ?? tree.steps(tree.tip);
  return steps.at(tree.path(tree.at).length)?.line;
}

/**
 * Whether the open task shows a command for the learner to type.
 * @param {Bench} bench
 */
export function needsPrompt(bench) {
  const body = bench.lesson?.sections[current(bench)]?.body ?? [];
  const runs = body.flatMap((block) => {
    if (block.kind === "code") return block.text.split("\n");
    return (block.kind === "list" ? block.items.flat() : block.text).map(({ text }) => text);
  });
  return taskLines(bench).some((line) => runs.includes(line));
}

/**
 * Returns the bench with only the kinds of moves that the open task needs. The learner still chooses where and when.
 * @param {Bench} bench
 */
export function simplified(bench) {
  if (!isSimple(bench)) return bench;
  const { view } = bench;
  // A recorded run has no choices.
  const lines = view.chart ? [] : taskLines(bench);
  const verbs = lines.map((line) => (line === view.deliver_all ? "deliver" : line.split(" ")[0]));
  const needed = (/** @type {Move[]} */ moves) =>
    moves.filter(({ line }) => verbs.includes(line.split(" ")[0]));
  const rows = view.rows.map((row) => ({
    ...row,
    moves: needed(row.moves),
    pending: row.pending
      .map((item) => ({ ...item, moves: needed(item.moves) }))
      .filter(({ kind, moves }) => !view.chart && (kind !== "timer" || moves.length > 0)),
  }));
  return { ...bench, view: { ...view, rows, moves: needed(view.moves) } };
}
