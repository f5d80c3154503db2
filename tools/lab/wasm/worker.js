// The Web Worker that runs the engine. It sends one message when it has loaded the module, and one for each request.

import { Instance } from "./instance.js";

/** @param {unknown} error */
const reason = (error) => (error instanceof Error ? error.message : String(error));

async function load() {
  const response = await fetch(new URL("engine.wasm", import.meta.url));
  if (!response.ok) throw new Error(`the server answered with status ${response.status}`);
  // Compiling the stream would fail on hosts that send the wrong MIME type.
  const instance = new Instance(await WebAssembly.compile(await response.arrayBuffer()));
  self.onmessage = ({ data }) => {
    try {
      self.postMessage({ text: instance.answer(new TextEncoder().encode(data)) });
    } catch (error) {
      self.postMessage({ error: reason(error) });
    }
  };
}

load().then(
  () => self.postMessage({ text: "" }),
  (error) => self.postMessage({ error: `The engine didn't load: ${reason(error)}` }),
);
