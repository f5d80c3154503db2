// Uses the page of the exercises as a learner does.

const quoted = JSON.stringify;

/** Repairs the broken Paxos, whose acceptor votes below its promise. */
export const repair = (text) =>
  text.replace('(type === "accept")', '(type === "accept" && ballot >= node.disk.promised)');

export class Solver {
  #visits = 0;

  constructor(learner) {
    this.learner = learner;
  }

  /** Loads the page with a draft, such as `paxos/broken`. The browser's storage stays. */
  async open(draft, options = {}) {
    const address = new URL(`../exercises/index.html?${this.#visits++}#exercise=${draft}`, this.learner.page);
    await this.learner.browser.open(address.href, options);
    await this.learner.sees("#statement h1");
  }

  /** Presses Ctrl and a key in the editor. */
  control(key) {
    return this.#dispatch(
      `new KeyboardEvent("keydown", { key: ${quoted(key)}, ctrlKey: true, bubbles: true })`,
    );
  }

  /** Copies all of the editor's text. */
  async text() {
    await this.control("a");
    const clipboard = "{ clearData() {}, setData(_, text) { window.copied = text } }";
    await this.#dispatch(`Object.assign(new Event("copy"), { clipboardData: ${clipboard} })`);
    return this.learner.browser.run("copied");
  }

  /** Pastes over all of the editor's text. */
  async write(text) {
    await this.control("a");
    await this.#dispatch(
      `Object.assign(new Event("paste"), { clipboardData: { getData: () => ${quoted(text)} } })`,
    );
  }

  /** Judges this text, or else the present one. Returns the result. */
  async judge(text = undefined) {
    if (text !== undefined) await this.write(text);
    await this.learner.use("#judge");
    await this.learner.sees("#result:is(.passed, .failed)");
    return (await this.learner.texts("#result"))[0];
  }

  /** Follows the link to the laboratory, in this tab. */
  async openCounterexample(options = {}) {
    const { browser } = this.learner;
    await browser.open(await browser.run("document.querySelector('#result a').href"), options);
    await this.learner.sees(".sentence.broken");
  }

  #dispatch(event) {
    const content = "document.querySelector('.cm-content')";
    return this.learner.browser.run(`${content}.focus(), ${content}.dispatchEvent(${event})`);
  }
}
