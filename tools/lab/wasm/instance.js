// Calls the engine's WebAssembly module, whose exports are in src/lib.rs. After a trap, it starts a new instance.

/**
 * @typedef {object} Exports
 * @property {WebAssembly.Memory} memory
 * @property {(length: number) => void} lab_reserve
 * @property {() => number} lab_address
 * @property {() => number} lab_length
 * @property {() => void} lab_answer
 */

export class Instance {
  #module;
  /** @type {Exports | undefined} */
  #exports;

  /** @param {WebAssembly.Module} module */
  constructor(module) {
    if (!WebAssembly.Module.exports(module).some(({ name }) => name === "lab_answer"))
      throw new Error("it belongs to another version of this page");
    this.#module = module;
  }

  /**
   * Returns the response as JSON, or throws an error for the user.
   * @param {Uint8Array} request
   */
  answer(request) {
    this.#exports ??= /** @type {Exports} */ (new WebAssembly.Instance(this.#module).exports);
    const exports = this.#exports;
    try {
      exports.lab_reserve(request.length);
      buffer(exports).set(request);
      exports.lab_answer();
      return text(exports);
    } catch {
      // A trap unwinds nothing, so the instance's stack, locks and seeded bug stay as they were.
      this.#exports = undefined;
      throw new Error(`The engine stopped: ${panicMessage(exports) || "it ran out of memory."}`);
    }
  }
}

/** @param {Exports} exports */
function buffer(exports) {
  return new Uint8Array(exports.memory.buffer, exports.lab_address(), exports.lab_length());
}

/** @param {Exports} exports */
function text(exports) {
  return new TextDecoder().decode(buffer(exports));
}

/** @param {Exports} exports */
function panicMessage(exports) {
  try {
    return text(exports);
  } catch {
    // After a stack overflow, every call traps.
    return "";
  }
}
