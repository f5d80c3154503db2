// The page of the exercises: from a broken solution to a pass, programs that misbehave, and the learner's drafts.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { beforeEach, describe, test } from "node:test";
import { Browser } from "../../../tests/console/browser.mjs";
import { Firefox } from "../../../tests/console/firefox.mjs";
import { eventually } from "../../../tests/console/page.mjs";
import { setUp } from "./learner.mjs";
import { repair, Solver } from "./solver.mjs";

const MARKUP = "<img src=stray onerror=alert(1)>";
/** Returns a solution that runs these statements, in line 3, when a client's request arrives. */
const onPropose = (statements) =>
  `function step(node, src, body) {\n  if (body.type !== "propose") return;\n  ${statements}\n}`;

for (const [name, browser] of Object.entries({ Chromium: new Browser(), Firefox: new Firefox() })) {
  describe(name, () => {
    const { site, learner } = setUp(browser);
    const solver = new Solver(learner);
    beforeEach(async () => {
      await browser.run("try { localStorage.clear() } catch {}");
      await solver.open("paxos/starter");
    });
    testJudge(site, learner, solver);
    if (browser instanceof Browser) testEditor(learner, solver);
  });
}

function testJudge(site, learner, solver) {
  test("a learner opens the counterexample of the broken Paxos, repairs it, and passes", async () => {
    await learner.use("#variants a", "Repair");
    await learner.sees("#variants [aria-current=true]", "Repair");
    assert.match(await solver.judge(), /^Failed: Agreement/i);
    await solver.openCounterexample();
    await learner.sees(".light.broken", "Agreement");
    assert.doesNotMatch((await learner.texts(".bench"))[0], /#[=+]|Seeded bug|is attached/);

    // The recording survives an edit of the script, the browser's storage and a link.
    await learner.use(".script button", "Edit");
    await learner.use(".script button", "Run as a branch");
    await learner.browser.open(learner.page);
    await learner.use("a[href^='#stored']");
    await learner.use("header button", "Copy link");
    await learner.browser.open(
      (await learner.browser.run("document.querySelector('dialog input').value")).replace("#", "?link#"),
    );
    await learner.sees(".light.broken", "Agreement");

    await solver.open("paxos/broken");
    assert.match(await solver.judge(repair(await solver.text())), /^Passed/);
  });

  test("errors name their line, and a comment may end the text", async () => {
    assert.match(await solver.judge(onPropose("let = = 1;")), /didn't start: SyntaxError.*at line 3\b/s);
    assert.match(await solver.judge("\nmissing();"), /didn't start: ReferenceError.*at line 2\b/s);
    assert.match(await solver.judge("// nothing"), /step is not defined/);
    assert.match(await solver.judge(onPropose("step(node, src, body);")), /call stack|recursion/);
    assert.match(await solver.judge(`${onPropose("body.a.b;")} // end`), /TypeError.*at line 3, in step/s);
    await learner.use("#result button", "line 3");
    await learner.sees(".cm-activeLine", "body.a.b");
  });

  test("an endless loop can be stopped, doesn't run after a reload, and gets a counterexample", async () => {
    await solver.write(onPropose("for (;;) console.log(body);"));
    // The page itself presses Stop at the first progress, because the test might miss the time limit.
    await learner.browser.run(`new MutationObserver(() => document.querySelector("main:has(progress) #stop")?.click())
      .observe(document.body, { childList: true, subtree: true })`);
    await solver.control("Enter");
    await learner.sees("#verdict", "Stopped");
    await solver.open("paxos");
    await learner.sees("#verdict", "Press Judge");
    assert.match(await solver.judge(), /didn't answer.*propose/s);
    assert.deepEqual(await learner.texts("iframe"), []);
    await solver.openCounterexample();
    await learner.sees(".sentence", "didn't answer");
  });

  test("the learner's text stays text, and a flood of it is cut", async () => {
    const result = await solver.judge(`function step(node, src, body) {
      node.state["${MARKUP}"] = "${MARKUP}".repeat(20);
      body.cycle = body;
      for (let i = 0; i < 10000; i++) console.log("${MARKUP}", body, 1n, "\\ud800");
      if (body.type === "propose") throw new Error("${MARKUP}\\n${MARKUP}");
    }`);
    assert.ok(result.includes(MARKUP) && result.length < 50_000, result);
    assert.deepEqual(await learner.texts("#result img"), []);
    await solver.openCounterexample();
    await learner.sees(".sentence samp", MARKUP);
    await learner.sees(".event", "propose");
    await learner.use(".fact summary");
    await learner.sees(".fact[open] p", MARKUP);
    assert.deepEqual(await learner.texts("img"), []);
  });

  test("a solution reaches neither the site nor its storage", async () => {
    const result = await solver.judge(`const url = "${new URL("stray.js", site.page)}";
      const attempts = [() => fetch(url, { mode: "no-cors" }), () => import(url), () => importScripts(url),
        () => indexedDB.databases(), () => caches.keys(), () => localStorage.length];
      const ends = await Promise.allSettled(attempts.map(async (attempt) => attempt()));
      throw origin + ends.map(({ status }) => " " + status).join("");`);
    assert.match(result, /null( rejected){6}/);
    assert.deepEqual(site.strays, []);
    // The browser reports what it has blocked.
    learner.browser.errors = [];
  });
}

function testEditor(learner, solver) {
  test("every exercise fits a phone, and its starter gets a counterexample", async () => {
    for (const name of ["once", "backup", "paxos", "store", "move", "commit"]) {
      await solver.open(name, { width: 390 });
      assert.match(await solver.judge(), /^Failed.*Open in the laboratory/s, name);
      assert.equal(await learner.browser.run("document.documentElement.scrollWidth"), 390, name);
    }
  });

  test("an earlier counterexample is tried before the random runs", async () => {
    await solver.open("paxos/broken");
    const forgetful = repair(await solver.text()).replace(" && body.vote.ballot > state.highest", "");
    assert.match(await solver.judge(forgetful), /^Failed.*scenarios: \d+ passed/s);
    await solver.open("paxos");
    assert.match(await solver.judge(), /an earlier counterexample/);
  });

  test("a draft survives another exercise, undo, starting over and another tab", async () => {
    const { browser } = learner;
    const starter = await solver.text();
    await solver.write("// mine");
    for (const name of ["once", "paxos"]) {
      await learner.use(`#exercises [href$=${name}]`);
      await learner.sees(`#exercises [href$=${name}][aria-current=true]`);
    }
    await solver.control("z");
    assert.equal(await solver.text(), "// mine");
    await browser.run("void (confirm = () => true)");
    await learner.use("#reset");
    assert.equal(await solver.text(), starter);
    await solver.control("z");
    assert.equal(await solver.text(), "// mine");

    // A frame shares the storage as a tab does.
    await browser.run(`document.body.appendChild(document.createElement("iframe")).contentWindow.localStorage
      .setItem("synod-exercises/paxos/starter", "// newer")`);
    await learner.sees(".cm-content", "// newer");
  });

  test("the page warns of a full storage, and the download runs in Node.js", async (t) => {
    const { browser } = learner;
    const downloadPath = await mkdtemp(join(tmpdir(), "synod-exercise-"));
    t.after(() => rm(downloadPath, { recursive: true }));
    await browser.send("Page.setDownloadBehavior", { behavior: "allow", downloadPath });
    await browser.run(
      `for (let size = 1 << 23; size >= 1; size /= 2) try { localStorage[size] = "x".repeat(size) } catch {}`,
    );
    await solver.write("function step(node) { node.state.mine = 1; console.log(node); } // end");
    await learner.sees("#unstored:not([hidden])");
    await learner.use("#download");
    await eventually("the file arrives", async () => (await readdir(downloadPath)).join() === "paxos.mjs");
    const event = { body: { type: "init", node_ids: ["n1"] } };
    const input = `${JSON.stringify({ node: "n1", state: null, disk: null, event })}\n`;
    assert.equal(
      JSON.parse(execFileSync(process.execPath, [join(downloadPath, "paxos.mjs")], { input, stdio: "pipe" }))
        .state.mine,
      1,
    );
    await browser.run("localStorage.clear()");
    await solver.write("// stored");
    await learner.sees("#unstored[hidden]");
  });

  test("Tab indents, and after Escape it leaves the editor", async () => {
    await solver.write("x");
    await learner.press("Tab", "Escape", "Tab", "Enter");
    await learner.sees("#result.failed", "x is not defined");
    assert.equal(await solver.text(), "  x");
  });
}
