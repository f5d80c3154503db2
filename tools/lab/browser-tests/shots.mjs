// Takes screenshots of the built site: light and dark, 1,440 and 800 pixels wide.
// Usage: npm run shots -- FOLDER [NAME…]. A name is `welcome`, `start`, `bugs`, `script`, `compare`, or that of a lesson.

import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { Learner } from "./learner.mjs";
import { Site } from "./site.mjs";

const LESSONS = ["01-two-copies", "05-adoption", "06-holes", "15-crash-during-a-move", "17-two-phase-commit"];
const [folder, ...names] = process.argv.slice(2);
if (!folder) throw new Error("name the folder for the screenshots");
await mkdir(folder, { recursive: true });
const site = await new Site().start();
const learner = await new Learner().start(site.page);

/** Brings the page into the state with this name. A lesson stops at its first violation, or before its last task. */
async function arrange(name) {
  if (name === "welcome") return learner.open();
  if (name === "start") return learner.open(`#lesson=${LESSONS[0]}`);
  if (name === "bugs")
    return learner.open("#lesson=puzzles/votes-not-adopted").then(() => learner.press("b"));
  if (name === "script") {
    await learner.open("#script=consensus/03_new_leader_adopts_accepted");
    return learner.press(..."jjjjjjjjjj", ..."ddddd");
  }
  const lesson = name === "compare" ? "05-adoption" : name;
  await learner.open(`#lesson=${lesson}`);
  const { sections } = await learner.ask({ op: "lesson", name: lesson });
  let end = sections.findLastIndex(({ kind }) => kind === "do");
  for (const [index, { solution: script }] of [...sections.entries()].reverse())
    if (script && (await learner.ask({ op: "view", script })).violation) end = index + 1;
  await learner.complete(lesson, undefined, end);
  if (name === "compare") await learner.press("c");
}

try {
  for (const name of names.length > 0
    ? names
    : ["welcome", "start", "bugs", "script", "compare", ...LESSONS]) {
    await arrange(name);
    for (const width of [1440, 800]) {
      for (const scheme of ["light", "dark"]) {
        const metrics = { width, height: 900, deviceScaleFactor: 1, mobile: false };
        await learner.browser.send("Emulation.setDeviceMetricsOverride", metrics);
        const features = [{ name: "prefers-color-scheme", value: scheme }];
        await learner.browser.send("Emulation.setEmulatedMedia", { features });
        await learner.browser.run(
          "scrollTo(0, 0), new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))",
        );
        await writeFile(
          join(folder, `${name.replace("/", "-")}-${width}-${scheme}.png`),
          await learner.browser.picture(),
        );
      }
    }
  }
} finally {
  await learner.browser.stop();
  site.stop();
}
