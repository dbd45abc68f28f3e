// JSON with exact integers. Node 20's JSON functions cannot read or write an integer beyond 2^53,
// so such integers pass through them as strings with a random prefix that no real string has.

import { randomUUID } from "node:crypto";

export type JsonObject = Record<string, unknown>;

/** Like JSON.parse, but returns a bigint for an integer that is not safe as a number. */
export function parse(text: string): unknown {
  const rounded: unknown = JSON.parse(text);
  // Long runs of digits are common inside strings, for example in the keys of putNext.
  if (!/\d{16}/.test(text) || !hasUnsafeNumber(rounded)) return rounded;
  const prefix = randomUUID();
  let inString = false;
  const quoted = text.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    if (token === '"') inString = !inString;
    const isUnsafe = !inString && /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
    return isUnsafe ? `"${prefix}${token}"` : token;
  });
  return JSON.parse(quoted, (_, value: unknown) =>
    typeof value === "string" && value.startsWith(prefix) ? BigInt(value.slice(prefix.length)) : value,
  );
}

function hasUnsafeNumber(value: unknown): boolean {
  if (typeof value === "number") return Math.abs(value) > Number.MAX_SAFE_INTEGER;
  return typeof value === "object" && value !== null && Object.values(value).some(hasUnsafeNumber);
}

/**
 * Like JSON.stringify, but accepts a bigint, and throws for a value whose content would be lost.
 */
export function stringify(root: unknown): string {
  let prefix: string | undefined;
  const literal = (digits: string): string => (prefix ??= randomUUID()) + digits;
  const text = JSON.stringify(root, (_, value: unknown) => {
    checkRepresentable(value);
    if (typeof value === "bigint") return literal(value.toString());
    // The exponent keeps parse from reading a large number back as a bigint.
    if (typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER) return literal(value.toExponential());
    return value;
  });
  return prefix === undefined ? text : text.replace(new RegExp(`"${prefix}([^"]+)"`, "g"), "$1");
}

function checkRepresentable(value: unknown): void {
  if (typeof value === "number" && !Number.isFinite(value)) throw new TypeError(`JSON cannot represent ${value}`);
  const type = Object.prototype.toString.call(value).slice("[object ".length, -1);
  if (!/^(Object|Array|String|Number|BigInt|Boolean|Null|Undefined)$/.test(type)) {
    throw new TypeError(`JSON cannot represent a value of type ${type}`);
  }
}

// The functions below read responses. They throw if a response does not have the expected shape.

export function asObject(value: unknown): JsonObject {
  if (typeof value !== "object" || value === null) throw new TypeError("expected a JSON object");
  return value as JsonObject;
}

export function parseObject(text: string): JsonObject {
  return asObject(parse(text));
}

export function readObjects(object: JsonObject, name: string): JsonObject[] {
  const value = object[name];
  if (!Array.isArray(value)) throw new TypeError(`${name} is not an array`);
  return value.map(asObject);
}

export function readString(object: JsonObject, name: string): string {
  const value = object[name];
  if (typeof value !== "string") throw new TypeError(`${name} is not a string`);
  return value;
}

export function readBoolean(object: JsonObject, name: string): boolean {
  const value = object[name];
  if (typeof value !== "boolean") throw new TypeError(`${name} is not a boolean`);
  return value;
}

export function readInteger(object: JsonObject, name: string): bigint {
  const value = object[name];
  if (typeof value !== "number" && typeof value !== "bigint") throw new TypeError(`${name} is not an integer`);
  return BigInt(value);
}
