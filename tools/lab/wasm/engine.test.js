// Tests the engine of a built site: node --test tools/lab/wasm/engine.test.js. SITE names the site's folder.

import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath, pathToFileURL } from "node:url";
import { Worker as Thread } from "node:worker_threads";
import { gzipSync } from "node:zlib";
import { ask } from "./engine.js";
import { Instance } from "./instance.js";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const LAB = join(process.env.SITE ?? join(ROOT, "target/site"), "lab");
/** Maximum size of the laboratory's files, compressed. */
const BYTES_MAX = 1_500_000;

const instance = new Instance(new WebAssembly.Module(readFileSync(join(LAB, "engine.wasm"))));

function answer(request) {
  const response = JSON.parse(instance.answer(new TextEncoder().encode(JSON.stringify(request))));
  assert.equal(response.error, undefined);
  return response;
}

for (const world of ["consensus", "shard", "replication"]) {
  test(`every golden script of ${world} opens, steps, and saves back to the byte`, () => {
    const names = readdirSync(join(ROOT, "tests/golden", world));
    assert.ok(names.length > 0);
    for (const name of names) {
      const text = readFileSync(join(ROOT, "tests/golden", world, name), "utf8");
      const script = answer({ op: "open", text });
      assert.equal(script.world, world, name);
      for (let end = 1; end <= script.steps.length; end++) {
        const view = answer({ op: "view", script: { world, steps: script.steps.slice(0, end) } });
        assert.ok(view.rows.length > 0 || end < script.steps.length, name);
      }
      assert.equal(answer({ op: "save", script }).text, text, name);
    }
  });
}

test("a panic is reported, and the next request is answered without the seeded bug", () => {
  const script = answer({ op: "golden", name: "consensus/04_noop_fills_a_hole" });
  const withBug = { ...script, steps: [{ line: "bug hole-skipped" }, ...script.steps] };
  assert.throws(() => answer({ op: "view", script: withBug }), /The engine stopped: P5: /);
  assert.equal(answer({ op: "view", script }).violation, null);
});

test("a module of another version is refused as such", () => {
  const empty = new WebAssembly.Module(new Uint8Array([0, 97, 115, 109, 1, 0, 0, 0]));
  assert.throws(() => new Instance(empty), /another version/);
});

test("memory is bounded", () => {
  assert.throws(() => instance.answer(new Uint8Array(600 << 20)), /ran out of memory/);
  assert.ok(answer({ op: "catalog" }).scripts.length > 0);
});

test("the links of lessons and puzzles lead to pages of the site", () => {
  const { lessons, puzzles } = answer({ op: "catalog" });
  const names = [...lessons, ...puzzles].map(({ name }) => name);
  const links = new Set();
  for (const name of names) {
    const lesson = JSON.stringify(answer({ op: "lesson", name }));
    for (const [, href] of lesson.matchAll(/"href":"(.*?)"/g)) links.add(href);
  }
  const works = (href) => {
    const url = new URL(href, pathToFileURL(join(LAB, "index.html")));
    if (href.startsWith("#lesson=")) return names.includes(href.slice("#lesson=".length));
    return existsSync(url) && (!url.hash || readFileSync(url, "utf8").includes(` id="${url.hash.slice(1)}"`));
  };
  const broken = [...links].filter((href) => !works(href));
  assert.ok(links.size > 0);
  assert.deepEqual(broken, []);
});

test("the laboratory loads at most 1.5 MB, compressed", (t) => {
  const size = (path) =>
    statSync(path).isDirectory()
      ? readdirSync(path).reduce((sum, name) => sum + size(join(path, name)), 0)
      : gzipSync(readFileSync(path)).length;
  const bytes = size(LAB);
  t.diagnostic(`${bytes} bytes`);
  assert.ok(bytes <= BYTES_MAX);
});

/** A Web Worker for Node.js. Its host sends the module as plain text. */
class WebWorker {
  static all = [];
  static status = 200;
  static hangs = false;
  isTerminated = false;

  constructor(url) {
    const code = `
      const { parentPort, workerData: { url, file, status } } = require("node:worker_threads");
      const headers = { "content-type": "text/plain" };
      globalThis.fetch = async () => new Response(require("node:fs").readFileSync(file), { status, headers });
      globalThis.self = { postMessage: (data) => parentPort.postMessage(data) };
      parentPort.on("message", (data) => self.onmessage({ data }));
      import(url);`;
    const workerData = { url: url.href, file: join(LAB, "engine.wasm"), status: WebWorker.status };
    this.thread = new Thread(code, { eval: true, workerData });
    this.thread.on("message", (data) => this.onmessage({ data }));
    WebWorker.all.push(this);
  }

  postMessage(data) {
    if (!WebWorker.hangs) this.thread.postMessage(data);
  }

  terminate() {
    this.isTerminated = true;
    this.thread.terminate();
  }
}

test("the page gets a new worker after a failed download and after the time limit", async (t) => {
  globalThis.Worker = WebWorker;
  t.after(() => WebWorker.all.at(-1).terminate());
  // Only a request that hangs reaches the time limit, and it does so at once.
  const timers = t.mock.method(
    globalThis,
    "setTimeout",
    (expire) => WebWorker.hangs && void setImmediate(expire),
  );

  WebWorker.status = 404;
  await assert.rejects(ask({ op: "catalog" }), /didn't load: the server answered with status 404/);
  assert.equal(timers.mock.callCount(), 0, "loading has no time limit");

  WebWorker.status = 200;
  WebWorker.hangs = true;
  await assert.rejects(ask({ op: "catalog" }), /stopped after 10 seconds/);

  WebWorker.hangs = false;
  const [catalog, refusal] = await Promise.all([ask({ op: "catalog" }), ask({ op: "unknown" })]);
  assert.ok(catalog.scripts.length > 0 && refusal.error);
  const terminated = WebWorker.all.map((worker) => worker.isTerminated);
  assert.deepEqual(terminated, [true, true, false]);
});
