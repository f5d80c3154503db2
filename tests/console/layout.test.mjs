// Checks where things are on the frozen pages, at the widths of common screens.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Browser } from "./browser.mjs";
import { serve } from "./serve.mjs";

let server;
let browser;
before(async () => {
  server = await serve(0);
  browser = await new Browser().start();
});
after(async () => {
  await browser?.stop();
  server.closeAllConnections();
  server.close();
});

/** Opens a frozen page. `change` runs in the page, and may change its state. */
async function open(name, width, change = () => {}) {
  await browser.open(`http://127.0.0.1:${server.address().port}/frozen/${name}`, { width });
  await browser.until("document.querySelector('.stage')");
  await browser.run(`(async () => {
    const [{ app }, { freeze }] = [await import("/control.js"), await import("/app.js")];
    (${change})(app);
    freeze(app.picture, app.state);
  })()`);
}

const texts = (selector) =>
  browser.run(`[...document.querySelectorAll("${selector}")].map((it) => it.textContent)`);

/** Lists the parts of the page that stick out, and the labels that overlap. Runs in the page. */
function findFlaws() {
  const all = (selector) => [...document.querySelectorAll(selector)];
  const boxes = all("html, .stage, .rows h3, .minute");
  const flaws = boxes
    .filter((box) => box.scrollWidth > box.clientWidth)
    .map((box) => box.cloneNode().outerHTML);
  const labels = all(".chart text, .log text, .life text").map((label) => [
    label.textContent,
    label.getBoundingClientRect(),
  ]);
  for (const [index, [text, a]] of labels.entries()) {
    for (const [other, b] of labels.slice(0, index)) {
      // A box is higher than its letters.
      if (a.left < b.right && b.left < a.right && a.top + 3 < b.bottom && b.top + 3 < a.bottom)
        flaws.push(`${text} on ${other}`);
    }
  }
  return flaws;
}

for (const width of [1440, 1280, 1000, 390]) {
  test(`nothing sticks out or overlaps at ${width} pixels`, async () => {
    for (const name of ["killed", "empty", "large"]) {
      await open(name, width, ({ picture }) => {
        const mark = (_, i) => ({
          ago_ms: 59e3 - i * 5e3,
          kind: "fault",
          text: i % 2 ? "n1 down" : "60 ms of delay, 20 % lost",
        });
        picture.minute.marks = Array.from({ length: 12 }, mark);
        picture.focus.replicas.at(-1).up = false;
        if (picture.life) picture.life.text += "; the new leader adopted an entry".repeat(4);
      });
      assert.deepEqual(await browser.run(`(${findFlaws})()`), [], name);
    }
  });

  test(`the log shows an adopted slot and a much later retry at ${width} pixels`, async () => {
    await open("killed", width, ({ picture }) => {
      picture.life.slots = [470, 480];
    });
    assert.deepEqual(await texts(".slot.marked text"), ["470", "480"]);
  });

  test(`a command appears below its button at ${width} pixels`, async () => {
    await open("healthy", width);
    await browser.tabTo("Run a transaction");
    const [x, y, overflow] = await browser.run(`{
      const button = document.activeElement;
      const { left, top } = getComputedStyle(button, "::after");
      [parseFloat(left) - button.offsetLeft, parseFloat(top) - button.offsetTop, document.body.scrollWidth - innerWidth];
    }`);
    assert.ok(Math.abs(x) < 15 && y > 15 && y < 30 && overflow <= 0, `${x}, ${y}, ${overflow}`);
  });
}

test("requests don't look like slots, and properties have names", async () => {
  await open("killed", 1440);
  assert.deepEqual(await texts(".request .tick"), []);
  assert.ok((await texts(".log text")).includes("recent requests"));
  assert.ok((await texts(".light")).includes("Agreement"));
});

test("a write stays for four seconds, and the newest election appears at once", async () => {
  await open("healthy", 1440, (app) => {
    const whys = [...Array(5).fill("a recent write"), "the newest election", "the newest election"];
    window.shown = whys.map((why, second) => {
      performance.now = () => 60e3 + second * 1000;
      app.receive({ ...app.picture, life: { ...app.picture.life, id: `${second}`, why } });
      return app.state.life.id;
    });
  });
  assert.equal(await browser.run("shown.join()"), "0,0,0,0,4,5,6");
});

test("the arrows of a failover have the names of Paxos's messages", async () => {
  await open("killed", 1440);
  const names = await texts(".life .type");
  for (const name of ["Prepare", "Promise", "Accept", "Accepted"]) assert.ok(names.includes(name), name);
});

test("the whole ring is inside a window of 1,440 by 900 pixels", async () => {
  for (const name of ["healthy", "killed", "no-majority", "sharded", "large"]) {
    await open(name, 1440);
    const bottom = await browser.run("document.querySelector('.ring svg').getBoundingClientRect().bottom");
    assert.ok(bottom <= 900, `${name}: ${bottom}`);
  }
});

test("the board fits beside the ring", async () => {
  await open("sharded", 1440);
  const overflow =
    "{ const box = document.querySelector('.board .scroll'); box.scrollWidth - box.clientWidth }";
  assert.equal(await browser.run(overflow), 0);
});

test("the shards of a dead group are marked, in the drawing and in words", async () => {
  await open("sharded", 1440);
  assert.deepEqual(await texts(".arc.dead title"), ["group 2: 85 shards, unavailable: no majority"]);
  assert.deepEqual(await texts(".outages p"), ["g2: no majority"]);
  await open("sharded", 1440, (app) => app.change({ table: true }));
  assert.ok((await texts(".shards td")).includes("85, unavailable: no majority"));
});

/** Changes of the page `sharded`, in which group 2 has no majority, with the claim of the headline. */
const OUTAGES = {
  "one dead group": ["", "About 67 % of the keys still work (171 of 256 shards)."],
  "a dead group and one without a leader": [
    "groups[3].leader = null",
    "About 34 % of the keys still work (86 of 256 shards).",
  ],
  "only a group without a leader": [
    "groups[2].serves = true; groups[2].leader = null",
    "About 67 % of the keys still work (171 of 256 shards).",
  ],
  "only a dead shardmaster": [
    "groups[0].serves = false; groups[2].serves = true; groups[2].leader = 6",
    "All keys still work. Only changes to the cluster wait.",
  ],
  "a dead group with one shard": [
    "ring.owners = [[255, 1], [1, 2]]",
    "About 99 % of the keys still work (255 of 256 shards).",
  ],
  "a dead group whose shards are moving away": [
    "ring.owners = [[256, 1]]; ring.moving_count = 85",
    "All keys still work, except perhaps those of moving shards.",
  ],
  "all groups dead": ["for (const group of groups) group.serves = false", "No shard has a working group."],
};

for (const [name, [change, claim]] of Object.entries(OUTAGES)) {
  test(`the headline says which keys work with ${name}`, async () => {
    await open("sharded", 1440, `({ picture: { groups, ring } }) => { ${change} }`);
    const [headline] = await texts(".sentence p");
    assert.ok(headline.includes(claim), headline);
  });
}

test("a leader that hasn't answered yet is no outage", async () => {
  await open("healthy", 1440, ({ picture }) => {
    picture.groups[1].leader = null;
  });
  assert.deepEqual(await texts(".arc.dead"), []);
  assert.doesNotMatch((await texts(".sentence p"))[0], /still work/);
});
