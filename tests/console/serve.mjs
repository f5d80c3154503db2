// Serves the page and the frozen pictures on 127.0.0.1, with the headers of `kvctl console`.

import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { extname, join, normalize } from "node:path";
import { fileURLToPath } from "node:url";

const here = fileURLToPath(new URL(".", import.meta.url));
const web = join(here, "../../crates/live-console/web");
const TYPES = {
  ".html": "text/html",
  ".css": "text/css",
  ".js": "text/javascript",
  ".json": "application/json",
};
const POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; " +
  "base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/** The page as its own script would start it, or with the script of a frozen picture. */
async function page(name) {
  const html = await readFile(join(web, "index.html"), "utf8");
  if (!name) return html;
  return html
    .replace('<html lang="en">', '<html lang="en" data-frozen>')
    .replace("/app.js", `/frozen/${name}.js`);
}

/** Answers with a file of the page or of this folder. */
export async function file(url, response) {
  const path = normalize(url.pathname);
  const frozen = /^\/frozen\/([a-z-]+)$/.exec(path);
  try {
    const isPage = path === "/" || frozen;
    const body = isPage
      ? await page(frozen?.[1])
      : await readFile(join(path.startsWith("/frozen/") ? here : web, path));
    const type = isPage ? "text/html" : (TYPES[extname(path)] ?? "text/plain");
    response.writeHead(200, { "Content-Type": `${type}; charset=utf-8`, "Content-Security-Policy": POLICY });
    response.end(body);
  } catch {
    response.writeHead(404).end();
  }
}

/** Starts a server; port 0 is any free port. Other requests than for files go to `answer`, if it handles them. */
export async function serve(port, answer = async () => false) {
  const server = createServer(async (request, response) => {
    const url = new URL(request.url ?? "/", "http://127.0.0.1");
    if (!(await answer(request, response, url))) await file(url, response);
  });
  await new Promise((ready) => server.listen(port, "127.0.0.1", ready));
  return server;
}
