// Takes pictures of the frozen pages, for people to look at: shots.mjs FOLDER [NAME...]

import { mkdir, readdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { Browser } from "./browser.mjs";
import { serve } from "./serve.mjs";

const [folder = "shots", ...chosen] = process.argv.slice(2);
const files = await readdir(new URL("frozen/", import.meta.url));
const names = chosen.length
  ? chosen
  : files.filter((file) => file.endsWith(".js")).map((file) => file.slice(0, -3));
await mkdir(folder, { recursive: true });
const server = await serve(0);
const browser = await new Browser().start();
try {
  for (const name of names) {
    for (const [width, dark] of [
      [1440, false],
      [1440, true],
      [800, false],
    ]) {
      await browser.open(`http://127.0.0.1:${server.address().port}/frozen/${name}`, { width, dark });
      const height = await browser.run("document.documentElement.scrollHeight");
      await browser.send("Emulation.setDeviceMetricsOverride", {
        width,
        height: Math.max(height, 600),
        deviceScaleFactor: 1,
        mobile: false,
      });
      const file = `${name}-${width}${dark ? "-dark" : ""}.png`;
      await writeFile(join(folder, file), await browser.picture());
      console.log(file, `${height} pixels high`, ...browser.errors);
    }
  }
} finally {
  await browser.stop();
  server.closeAllConnections();
  server.close();
}
