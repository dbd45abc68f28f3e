// Converts byte strings to and from text, JSON and URLs.

/** @type {(text: string) => Bytes} */
export const fromText = (text) =>
  /^[ -~]*$/.test(text) ? text : Array.from(new TextEncoder().encode(text), (b) => String.fromCharCode(b)).join("");

/**
 * Reads a field that the API sends as `name`, or as `name_base64` if it is not UTF-8.
 * @param {object} object
 * @param {string} name
 * @returns {Bytes}
 */
export function bytesOf(object, name) {
  const fields = /** @type {Partial<Record<string, string>>} */ (object);
  const encoded = fields[`${name}_base64`];
  return encoded === undefined ? fromText(fields[name] ?? "") : atob(encoded);
}

/** @type {(byte: Bytes) => string} */
const hex = (byte) => byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0");

/** @type {(bytes: Bytes) => string} */
export const percentEncode = (bytes) => bytes.replace(/[^\w.~-]/g, (byte) => `%${hex(byte)}`);

/** @type {(text: string) => Bytes} */
export const percentDecode = (text) =>
  fromText(text).replace(/%[\da-f]{2}/gi, (escape) => String.fromCharCode(parseInt(escape.slice(1), 16)));

/**
 * Escapes invisible characters, with which one key could pass for another.
 * @param {string} text
 * @returns {string}
 */
export const visible = (text) =>
  text.replace(/(?![\t\n]|\r\n)[\p{Cc}\p{Cf}]/gu, (c) => `\\u{${(c.codePointAt(0) ?? 0).toString(16).toUpperCase()}}`);

/**
 * Returns bytes as readable text, with hex escapes if they are not UTF-8.
 * @param {Bytes} bytes
 * @returns {string}
 */
export function toText(bytes) {
  const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
  try {
    return visible(decoder.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0))));
  } catch {
    return bytes.replace(/[^ -~]/g, (byte) => `\\x${hex(byte)}`);
  }
}

/**
 * Like toText, but on one line.
 * @param {Bytes} bytes
 * @returns {string}
 */
export const toLine = (bytes) => toText(bytes).replace(/[\t\r\n]/g, (c) => JSON.stringify(c).slice(1, -1));
