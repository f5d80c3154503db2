// Compares the vendored files with those of the npm package, whose hash is in package-lock.json.

import { readdir, readFile } from "node:fs/promises";

const vendored = new URL("../../crates/live-console/web/vendor/lit-html/", import.meta.url);
for (const name of await readdir(vendored)) {
  if (name.endsWith(".d.ts")) continue;
  const [ours, theirs] = await Promise.all(
    [vendored, new URL("node_modules/lit-html/", import.meta.url)].map((folder) =>
      readFile(new URL(name, folder)),
    ),
  );
  if (!ours.equals(theirs)) throw new Error(`vendor/lit-html/${name} differs from the npm package`);
}
