// Compares the DOM of each frozen page with the file in `expected`. `UPDATE_GOLDEN=1` writes these files.
// Each component is recorded once. Later pages that have the same one only name the page that records it.

import assert from "node:assert/strict";
import { mkdir, readdir, readFile, writeFile } from "node:fs/promises";
import { after, before, test } from "node:test";
import { Browser } from "./browser.mjs";
import { serve } from "./serve.mjs";

const expected = new URL("expected/", import.meta.url);
const files = await readdir(new URL("frozen/", import.meta.url));
const names = files
  .filter((file) => file.endsWith(".js"))
  .map((file) => file.slice(0, -3))
  .sort();
/** The elements that count as components. */
const COMPONENTS = "header, section, dialog, table, svg:not(.icon), .who, .bar";
/** The DOM and the errors of each page. */
const pages = new Map();
let server;
let browser;

before(async () => {
  server = await serve(0);
  browser = await new Browser().start();
  const recorded = new Map();
  for (const name of names) {
    await browser.open(`http://127.0.0.1:${server.address().port}/frozen/${name}`);
    await browser.until("document.querySelector('main')");
    const tree = await browser.run(`(${read})(document.documentElement, "${COMPONENTS}")`);
    pages.set(name, { dom: lines(`<!DOCTYPE html>${write(tree, name, recorded)}`), errors: browser.errors });
  }
});
after(async () => {
  await browser?.stop();
  server.closeAllConnections();
  server.close();
});

/**
 * Converts a node to a tree of HTML texts, in the page. `outerHTML` isn't the same in all versions of browsers.
 * Comments are left out, because lit-html keeps random numbers there.
 */
function read(node, components) {
  const safe = (text) =>
    text.replaceAll("&", "&amp;").replaceAll("<", "&lt;").replaceAll(">", "&gt;").replaceAll('"', "&quot;");
  if (node.nodeType === Node.TEXT_NODE) return safe(node.data).replaceAll("&quot;", '"');
  if (node.nodeType !== Node.ELEMENT_NODE) return "";
  const attributes = [...node.attributes].map(({ name, value }) => ` ${name}="${safe(value)}"`).join("");
  return {
    start: `<${node.localName}${attributes}>`,
    children: [...node.childNodes].map((child) => read(child, components)),
    end: ["input", "link", "meta"].includes(node.localName) ? "" : `</${node.localName}>`,
    isComponent: node.matches(components),
  };
}

/** Returns the whole HTML of a tree. */
const html = (tree) =>
  typeof tree === "string" ? tree : tree.start + tree.children.map(html).join("") + tree.end;

/** Returns the HTML of a page's tree, without the content of components that `recorded` has from another page. */
function write(tree, page, recorded) {
  if (typeof tree === "string") return tree;
  if (tree.isComponent && tree.children.some((child) => typeof child !== "string")) {
    const whole = lines(html(tree));
    if (!recorded.has(whole)) recorded.set(whole, page);
    const first = recorded.get(whole);
    if (first !== page) return `${tree.start}<!-- as in ${first}.html -->${tree.end}`;
  }
  return tree.start + tree.children.map((child) => write(child, page, recorded)).join("") + tree.end;
}

/** One line for each element. */
function lines(dom) {
  return `${dom
    .replace(/\s+/g, " ")
    .replace(/> ?<(?=\w)/g, ">\n<")
    .trim()}\n`;
}

for (const name of names) {
  test(name, async () => {
    const { dom, errors } = pages.get(name);
    // Keys and values are text, whatever they contain, and every value is there.
    assert.doesNotMatch(dom, /^<(img|script>)| style=|undefined|NaN|\[object/m);
    assert.deepEqual(errors, []);
    const file = new URL(`${name}.html`, expected);
    if (process.env.UPDATE_GOLDEN) {
      await mkdir(expected, { recursive: true });
      await writeFile(file, dom);
    }
    assert.equal(dom, await readFile(file, "utf8"));
  });
}
