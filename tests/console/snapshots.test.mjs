// Compares the DOM of each frozen page with the file in `expected`. `UPDATE_GOLDEN=1` writes these files.

import assert from "node:assert/strict";
import { mkdir, readdir, readFile, writeFile } from "node:fs/promises";
import { after, before, test } from "node:test";
import { Browser } from "./browser.mjs";
import { serve } from "./serve.mjs";

const expected = new URL("expected/", import.meta.url);
const files = await readdir(new URL("frozen/", import.meta.url));
const names = files.filter((file) => file.endsWith(".js")).map((file) => file.slice(0, -3));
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

/**
 * Writes an element as HTML, in the page. `outerHTML` isn't the same in all versions of browsers. Comments are left
 * out, because lit-html keeps random numbers there.
 */
function write(node) {
  const safe = (text) =>
    text.replaceAll("&", "&amp;").replaceAll("<", "&lt;").replaceAll(">", "&gt;").replaceAll('"', "&quot;");
  if (node.nodeType === Node.TEXT_NODE) return safe(node.data).replaceAll("&quot;", '"');
  if (node.nodeType !== Node.ELEMENT_NODE) return "";
  const attributes = [...node.attributes].map(({ name, value }) => ` ${name}="${safe(value)}"`).join("");
  const end = ["input", "link", "meta"].includes(node.localName) ? "" : `</${node.localName}>`;
  return `<${node.localName}${attributes}>${[...node.childNodes].map(write).join("")}${end}`;
}

/** One line for each element. */
const lines = (dom) =>
  `${dom
    .replace(/\s+/g, " ")
    .replace(/> ?<(?=\w)/g, ">\n<")
    .trim()}\n`;

for (const name of names) {
  test(name, async () => {
    await browser.open(`http://127.0.0.1:${server.address().port}/frozen/${name}`);
    await browser.until("document.querySelector('main')");
    const dom = lines(`<!DOCTYPE html>${await browser.run(`(${write})(document.documentElement)`)}`);
    // Keys and values are text, whatever they contain, and every value is there.
    assert.doesNotMatch(dom, /^<(img|script>)| style=|undefined|NaN|\[object/m);
    assert.deepEqual(browser.errors, []);
    const file = new URL(`${name}.html`, expected);
    if (process.env.UPDATE_GOLDEN) {
      await mkdir(expected, { recursive: true });
      await writeFile(file, dom);
    }
    assert.equal(dom, await readFile(file, "utf8"));
  });
}
