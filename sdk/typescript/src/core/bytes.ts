// Keys and values are byte strings. This file converts them to and from URLs and JSON.

import { Buffer, isUtf8 } from "node:buffer";
import { isUint8Array } from "node:util/types";

import { invalid } from "./errors.js";
import type { JsonObject } from "./json.js";
import { typeName } from "./validate.js";

/** Text, which is stored as UTF-8, or bytes. */
export type Data = string | Uint8Array;

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Decodes UTF-8 exactly: it keeps a byte order mark, and throws a TypeError for invalid input. */
export function toText(bytes: Uint8Array): string {
  return utf8.decode(bytes);
}

/** Returns a copy, so that retries send the same bytes even if the caller reuses its buffer. */
export function toBytes(name: string, data: unknown): Uint8Array {
  if (isUint8Array(data)) return new Uint8Array(data);
  if (typeof data !== "string") throw invalid(`${name} must be a string or a Uint8Array, not ${typeName(data)}`);
  if (!data.isWellFormed()) throw invalid(`${name} contains a lone surrogate, which UTF-8 cannot represent`);
  return Buffer.from(data);
}

/** Like toBytes, for a key or consumer name. */
export function toKey(name: string, data: unknown): Uint8Array {
  const key = toBytes(name, data);
  if (key.length === 0) throw invalid(`${name} is empty`);
  // URL parsers remove these path segments even if they are percent-encoded.
  if (key.length <= 2 && key.every((byte) => byte === 0x2e)) {
    throw invalid(`${name} must not be "." or "..", which a URL path cannot contain`);
  }
  return key;
}

/** Encodes bytes as one path segment or query value. */
export function percentEncode(bytes: Uint8Array): string {
  return asBuffer(bytes)
    .toString("latin1")
    .replace(/[^\w.~-]/g, (char) => "%" + char.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0"));
}

/**
 * Returns the JSON field `name` or `name_base64`, whichever is shorter: requests have a size limit.
 * The Python client makes the same choice, so that an idempotency key carries across clients.
 */
export function bytesField(name: string, bytes: Uint8Array): JsonObject {
  const base64 = asBuffer(bytes).toString("base64");
  if (isUtf8(bytes)) {
    const text = toText(bytes);
    if (Buffer.byteLength(JSON.stringify(text)) <= base64.length + '_base64""'.length) return { [name]: text };
  }
  return { [`${name}_base64`]: base64 };
}

/** Reads the JSON field `name` or `name_base64` of a response. */
export function readBytes(object: JsonObject, name: string): Uint8Array {
  const text = object[name];
  if (typeof text === "string") return new TextEncoder().encode(text);
  const base64 = object[`${name}_base64`];
  if (typeof base64 === "string") return new Uint8Array(Buffer.from(base64, "base64"));
  throw new TypeError(`${name} is missing`);
}

export function readOptionalBytes(object: JsonObject, name: string): Uint8Array | undefined {
  return typeof (object[name] ?? object[`${name}_base64`]) === "string" ? readBytes(object, name) : undefined;
}

function asBuffer(bytes: Uint8Array): Buffer {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}
