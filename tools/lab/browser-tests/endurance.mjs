// Plays five minutes at the highest speed with faults, in each browser, and checks that its memory stays flat.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdir, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { gunzipSync } from "node:zlib";
import { Browser } from "../../../tests/console/browser.mjs";
import { Firefox } from "../../../tests/console/firefox.mjs";
import { eventually } from "../../../tests/console/page.mjs";
import { setUp } from "./learner.mjs";
import { checkLink, clock, HEALTHY, moreWrites, openPlay, set } from "./player.mjs";

const MINUTES = 5;
/** Maximum growth from minutes 2 and 3 to minutes 4 and 5. */
const GROWTH_MIB_MAX = 25;
const FAULTS = ["Crash the leader", "Split the network", "Repair all", "Split the network", "Repair all"];
/** SIGRTMIN + 1. It makes Firefox collect its garbage, and then write a memory report to the temporary directory. */
const MINIMIZE_MEMORY = 35;

/** Returns the memory that a process and its descendants have allocated, which includes the engine's worker. */
async function memoryMib(pid, processes = execFileSync("ps", ["-eo", "pid=,ppid="], { encoding: "utf8" })) {
  const status = await readFile(`/proc/${pid}/status`, "utf8").catch(() => "");
  let sum = Number(/RssAnon:\s*(\d+)/.exec(status)?.[1] ?? 0) / 1024;
  for (const [, child] of processes.matchAll(new RegExp(`(\\d+) +${pid}$`, "gm")))
    sum += await memoryMib(child, processes);
  return sum;
}

/** Returns Chromium's memory after it has collected its garbage. */
async function chromiumMib(browser) {
  await browser.send("HeapProfiler.collectGarbage");
  return memoryMib(browser.process.pid);
}

/** Returns the page's allocations after a garbage collection. Firefox's resident memory varies by more than the limit. */
async function firefoxMib(browser) {
  const { pid } = browser.process;
  const isReport = (name) => name.startsWith("unified-memory-report-") && name.endsWith(`-${pid}.json.gz`);
  const findReport = async () => (await readdir(tmpdir())).find(isReport);
  process.kill(pid, MINIMIZE_MEMORY);
  await eventually("Firefox has written a memory report", findReport);
  const file = join(tmpdir(), await findReport());
  const { reports } = JSON.parse(gunzipSync(await readFile(file)).toString());
  await rm(file);
  const allocations = reports.filter(
    (it) => it.process.startsWith("webIsolated") && it.path.startsWith("explicit/"),
  );
  return allocations.reduce((sum, { amount }) => sum + amount, 0) / 2 ** 20;
}

const BROWSERS = [
  { name: "Chromium", browser: new Browser(), measure: chromiumMib },
  { name: "Firefox", browser: new Firefox(), measure: firefoxMib },
];

for (const { name, browser, measure } of BROWSERS) {
  describe(name, () => {
    const { learner } = setUp(browser);
    test("five minutes of faults keep the memory flat, and a link replays them", {
      timeout: 1_800_000,
    }, async (t) => {
      await openPlay(learner, HEALTHY);
      await set(browser, "select", 1);
      await browser.click(".transport button", "Play");
      const sizes = [];
      for (let turn = 0, minute = 0; minute < MINUTES; turn++) {
        sizes[minute] ??= await measure(browser);
        await browser.click("button", FAULTS[turn % FAULTS.length]);
        await pause(2000, null, { signal: t.signal });
        assert.equal(await browser.text(".notice"), "");
        minute = Math.floor(((await clock(browser)) - 2) / 60);
      }
      t.diagnostic(
        `MiB in each minute: ${sizes.map(Math.round).join(", ")}. ${await browser.text(".score")}`,
      );
      assert.ok(
        sizes[1] > 0 && Math.min(...sizes.slice(3)) - Math.min(...sizes.slice(1, 3)) < GROWTH_MIB_MAX,
        sizes.join(),
      );
      await browser.click("button", "Repair all");
      await moreWrites(browser);
      await checkLink(learner);
    });
  });
}
