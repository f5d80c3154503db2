// Turns links and files into text, and text into both. Whatever they hold, the result has a bounded size.

/** Maximum number of bytes in a file, and in a link after decompression. */
const BYTES_MAX = 1 << 20;
const TOO_LARGE = "is larger than 1 MiB, the laboratory's limit.";
/** Number of bytes that are decompressed at once. They can grow a thousandfold. */
const PIECE_BYTES = 1024;
const DAMAGED = "This link is damaged. Perhaps only a part of it was copied.";

/**
 * Compresses a text for a link.
 * @param {string} text
 */
export async function pack(text) {
  const blob = new Blob([text]);
  if (blob.size > BYTES_MAX) throw new Error(`This session ${TOO_LARGE} Save it as a script.`);
  const stream = blob.stream().pipeThrough(new CompressionStream("deflate"));
  return toBase64(new Uint8Array(await new Response(stream).arrayBuffer()));
}

/** @param {Uint8Array} bytes */
export function toBase64(bytes) {
  const base64 = btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
  return base64.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

/**
 * Returns the JSON value whose text `pack` compressed.
 * @param {string} packed
 * @returns {Promise<unknown>}
 */
export async function unpack(packed) {
  const bytes = fromBase64(packed);
  let offset = 0;
  const pieces = new ReadableStream({
    pull(controller) {
      if (offset >= bytes.length) controller.close();
      else controller.enqueue(bytes.subarray(offset, offset + PIECE_BYTES));
      offset += PIECE_BYTES;
    },
  });
  const reader = pieces.pipeThrough(new DecompressionStream("deflate")).getReader();
  const parts = [];
  let size = 0;
  try {
    while (size <= BYTES_MAX) {
      const { done, value } = await reader.read();
      if (done) return JSON.parse(await new Blob(parts).text());
      parts.push(value);
      size += value.length;
    }
    await reader.cancel();
  } catch {
    throw new Error(DAMAGED);
  }
  throw new Error(`The session in this link ${TOO_LARGE}`);
}

/** @param {string} base64 In the alphabet for URLs. */
export function fromBase64(base64) {
  if (base64.length > Math.ceil(BYTES_MAX / 3) * 4) throw new Error(`This link ${TOO_LARGE}`);
  try {
    return Uint8Array.from(atob(base64.replaceAll("-", "+").replaceAll("_", "/")), (c) => c.charCodeAt(0));
  } catch {
    throw new Error(DAMAGED);
  }
}

/**
 * Lets the browser download a text as a file.
 * @type {(name: string, text: string) => void}
 */
export function saveAs(name, text) {
  const link = document.createElement("a");
  // With a type for text, some browsers would change the name's ending.
  link.href = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
  link.download = name;
  link.click();
  // The browser reads the text after this function has returned.
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

/** @param {File} file */
export async function readText(file) {
  if (file.size > BYTES_MAX) throw new Error(`This file ${TOO_LARGE}`);
  return decode(new Uint8Array(await file.arrayBuffer()));
}

/**
 * Decodes UTF-8 or UTF-16, with or without a byte order mark, and with any line ends.
 * @param {Uint8Array} bytes
 */
export function decode(bytes) {
  const [first, second] = bytes;
  let encoding = "utf-8";
  if ((first === 0xff && second === 0xfe) || second === 0) encoding = "utf-16le";
  if ((first === 0xfe && second === 0xff) || first === 0) encoding = "utf-16be";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes).replace(/\r\n?/g, "\n");
  } catch {
    throw new Error("This isn't a script: it isn't text in UTF-8 or UTF-16.");
  }
}
