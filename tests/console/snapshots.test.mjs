// Compares the DOM of each frozen page with the file in `expected`. `cargo x record console` writes these files.
// Each element is recorded once. A comment stands for repeated ones, and its hash changes whenever they do.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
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
    const tree = await browser.run(`(${read})(document.documentElement)`);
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
function read(node) {
  const safe = (text) =>
    text.replaceAll("&", "&amp;").replaceAll("<", "&lt;").replaceAll(">", "&gt;").replaceAll('"', "&quot;");
  if (node.nodeType === Node.TEXT_NODE) return safe(node.data).replaceAll("&quot;", '"');
  if (node.nodeType !== Node.ELEMENT_NODE) return "";
  const attributes = [...node.attributes].map(({ name, value }) => ` ${name}="${safe(value)}"`).join("");
  return {
    start: `<${node.localName}${attributes}>`,
    children: [...node.childNodes].map(read),
    end: ["input", "link", "meta"].includes(node.localName) ? "" : `</${node.localName}>`,
  };
}

/** Returns the whole HTML of a tree. */
const html = (tree) =>
  typeof tree === "string" ? tree : tree.start + tree.children.map(html).join("") + tree.end;

/** Returns an element without its position and size. Only the hash records those of a repeated element. */
const shape = (element) => lines(element).replace(/ (c?[xy][12]?|d|width|height|transform)="[^"]*"/g, "");

/** Returns the HTML of a page's tree. `recorded` has the elements so far, each with the first page that has it. */
function write(tree, page, recorded) {
  let content = "";
  let repeated = [];
  for (const child of tree.children) {
    if (recorded.has(shape(html(child))) || html(child).trim() === "") {
      repeated.push(html(child));
      continue;
    }
    content += refer(repeated, recorded) + (typeof child === "string" ? child : write(child, page, recorded));
    repeated = [];
  }
  recorded.set(shape(html(tree)), page);
  return tree.start + content + refer(repeated, recorded) + tree.end;
}

/** Replaces neighbouring elements by a comment that names their pages, unless they take only one line. */
function refer(elements, recorded) {
  const whole = lines(elements.join(""));
  if (!whole.trim().includes("\n")) return elements.join("");
  const pages = new Set(elements.flatMap((element) => recorded.get(shape(element)) ?? []));
  const hash = createHash("sha256").update(whole).digest("hex").slice(0, 8);
  return `<!-- as in ${[...pages].join(", ")}: ${hash} -->`;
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
    if (process.env.UPDATE_EXPECTED) {
      await mkdir(expected, { recursive: true });
      await writeFile(file, dom);
    }
    assert.equal(dom, await readFile(file, "utf8"));
  });
}
