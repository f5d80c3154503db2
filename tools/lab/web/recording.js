// The recorded answers of a learner's program. They are comments of the first step, which the page doesn't show.

import { request, state } from "./state.js";
import { ROOT } from "./tree.js";

/** @import { Script, Step } from "./protocol.js" */
/** @import { Session } from "./session.js" */

/** @param {string} line */
export const isRecorded = (line) => /^#[=+] /.test(line);

/** @param {string[]} notes */
export const comments = (notes = []) => notes.filter((line) => !isRecorded(line));

/** @param {Session} session */
export const isAttached = ({ world, lesson }) =>
  world === "exercise" && !lesson && state.catalog?.attached === true;

/**
 * Replaces the recording by the attached program's answers in all branches, and marks their violations again.
 * @param {Session} session
 */
export async function record({ world, tree }) {
  const lines = [];
  const broken = new Map();
  for (const leaf of tree.leaves()) {
    const script = { world, steps: tree.steps(leaf).map(({ line }) => ({ line })) };
    lines.push((await request({ op: "save", script })).text.split("\n"));
    const { violation } = await request({ op: "view", script });
    if (violation) broken.set(tree.path(leaf)[violation.step], violation.property);
  }
  for (const [id, node] of tree.nodes.entries()) {
    node.broken = broken.get(id);
    if (node.parent === ROOT) setRecording(node.step, lines.flat());
  }
}

/**
 * Adds the recording of the present branch to an edited script.
 * @type {(session: Session, script: Script) => void}
 */
export function keepRecording({ world, tree }, { steps: [first] }) {
  if (world !== "exercise" || !first) return;
  setRecording(
    first,
    [tree.steps(tree.tip)[0], first].flatMap((step) => step?.notes ?? []),
  );
}

/**
 * Gives a step the records among some lines, each one once. `#=` begins a record, and `#+` continues it.
 * @type {(step: Step, lines: string[]) => void}
 */
function setRecording(step, lines) {
  const records = new Set(
    lines
      .filter(isRecorded)
      .join("\n")
      .match(/^#=.*(\n#\+.*)*/gm),
  );
  step.notes = [...comments(step.notes), ...[...records].flatMap((text) => text.split("\n"))];
}
