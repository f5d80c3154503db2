// Drives a headless Firefox with WebDriver BiDi. It can do less than browser.mjs, and is only there to show that the
// page works in another browser.

import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { createInterface } from "node:readline";
import WebSocket from "ws";
import { Page } from "./page.mjs";

/** The browser should reach nothing but this machine. Most of this is what its own tests set. */
const PREFERENCES = {
  "app.normandy.enabled": false,
  "app.update.disabledForTesting": true,
  "browser.safebrowsing.update.enabled": false,
  // Processes that nothing here needs take time.
  "browser.newtab.preload": false,
  "dom.ipc.processPrelaunch.enabled": false,
  "datareporting.policy.dataSubmissionEnabled": false,
  "network.captive-portal-service.enabled": false,
  "network.connectivity-service.enabled": false,
  "network.dns.disabled": true,
  "network.proxy.type": 0,
};

export class Firefox extends Page {
  async begin() {
    const preferences = Object.entries(PREFERENCES).map(
      ([name, value]) => `user_pref("${name}", ${JSON.stringify(value)});\n`,
    );
    const options = (profile) => [
      "--headless",
      "--profile",
      profile,
      "--remote-debugging-port=0",
      "about:blank",
    ];
    const arrange = (profile) => writeFile(join(profile, "user.js"), preferences.join(""));
    await this.spawn(process.env.FIREFOX ?? "firefox-esr", options, ["ignore", "ignore", "pipe"], arrange);
    this.socket = new WebSocket(`${await this.#address()}/session`, { perMessageDeflate: false });
    this.socket.on("message", (data) => this.#receive(JSON.parse(data)));
    await new Promise((done, fail) => this.socket.once("open", done).once("error", fail));
    await this.send("session.new", { capabilities: {} });
    await this.send("session.subscribe", { events: ["log.entryAdded"] });
    const { contexts } = await this.send("browsingContext.getTree");
    this.context = contexts[0].context;
  }

  /** Returns the address for commands, which the browser prints when it is ready. */
  #address() {
    return new Promise((done, fail) => {
      let printed = "";
      createInterface(this.process.stderr)
        .on("line", (line) => {
          const address = /WebDriver BiDi listening on (ws:\S+)/.exec(line);
          if (address) done(address[1]);
          printed = `${printed}\n${line}`.slice(-2000);
        })
        .on("close", () => fail(new Error(`Firefox didn't start:${printed}`)));
    });
  }

  write(command) {
    this.socket.send(JSON.stringify(command));
  }

  #receive(message) {
    const { id, method, params } = message;
    if (id) this.answer(message);
    if (method === "log.entryAdded" && params.level === "error") this.errors.push(params.text);
  }

  async open(url) {
    this.errors = [];
    await this.send("browsingContext.navigate", { context: this.context, url, wait: "complete" });
  }

  /** Evaluates JavaScript in the page. The result must be a string, a number, a boolean, or undefined. */
  async run(expression) {
    const target = { context: this.context };
    const { result, exceptionDetails } = await this.send("script.evaluate", {
      expression,
      target,
      awaitPromise: true,
    });
    if (exceptionDetails) throw new Error(exceptionDetails.text);
    return result.value;
  }
}
