// Run-time checks of arguments. JavaScript callers have no compiler, and a misspelled option or an
// unset variable must not silently change what a write does.

import { isGeneratorFunction } from "node:util/types";

import { invalid } from "./errors.js";

/** Names the type of a value for an error message, without revealing its content. */
export function typeName(value: unknown): string {
  if (value === null) return "null";
  return Array.isArray(value) ? "array" : typeof value;
}

/** Checks that value is a plain object with no fields other than the allowed ones. */
export function checkFields(name: string, value: unknown, allowed: readonly string[]): Record<string, unknown> {
  if (Object.prototype.toString.call(value) !== "[object Object]") {
    throw invalid(`${name} must be an object with the fields ${allowed.join(", ")}; got ${typeName(value)}`);
  }
  const fields = value as Record<string, unknown>;
  const unknown = Object.keys(fields).find((field) => !allowed.includes(field));
  if (unknown !== undefined) {
    throw invalid(`${name} has an unknown field "${unknown}"; valid fields: ${allowed.join(", ")}`);
  }
  return fields;
}

/** Applies check unless the value is undefined. */
export function optional<T>(name: string, value: unknown, check: (name: string, value: unknown) => T): T | undefined {
  return value === undefined ? undefined : check(name, value);
}

export function checkBoolean(name: string, value: unknown): boolean {
  if (typeof value !== "boolean") throw invalid(`${name} must be true or false, not ${typeName(value)}`);
  return value;
}

export function checkString(name: string, value: unknown): string {
  if (typeof value !== "string") throw invalid(`${name} must be a string, not ${typeName(value)}`);
  return value;
}

export function checkFunction(name: string, fn: unknown): void {
  if (typeof fn !== "function") throw invalid(`${name} must be a function, not ${typeName(fn)}`);
  if (isGeneratorFunction(fn)) throw invalid(`${name} must not be a generator function, whose body would never run`);
}

export function checkSignal(name: string, value: unknown): AbortSignal {
  if (!(value instanceof AbortSignal)) throw invalid(`${name} must be an AbortSignal, not ${typeName(value)}`);
  return value;
}

/** Rounds up to whole milliseconds, so that a short duration does not become 0. */
export function checkDurationOrZero(name: string, value: unknown): number {
  if (typeof value !== "number") throw invalid(`${name} must be a number of milliseconds, not ${typeName(value)}`);
  if (!(value >= 0 && value <= Number.MAX_SAFE_INTEGER)) {
    throw invalid(`${name} must be a finite, non-negative number of milliseconds, not ${value}`);
  }
  return Math.ceil(value);
}

export function checkDuration(name: string, value: unknown): number {
  const ms = checkDurationOrZero(name, value);
  if (ms === 0) throw invalid(`${name} must be greater than 0`);
  return ms;
}

/** A shorter lease is probably in seconds, and would expire during an ordinary failover. */
export function checkLease(name: string, value: unknown): number {
  const ms = checkDuration(name, value);
  if (ms < 1000) throw invalid(`${name} is in milliseconds and must be at least 1000, not ${ms}`);
  return ms;
}

export function checkInt64(name: string, value: unknown): bigint {
  const n = checkInteger(name, value);
  if (BigInt.asIntN(64, n) !== n) throw invalid(`${name} must fit in a signed 64-bit integer; got ${n}`);
  return n;
}

export function checkUint64(name: string, value: unknown): bigint {
  const n = checkInteger(name, value);
  if (BigInt.asUintN(64, n) !== n) throw invalid(`${name} must fit in an unsigned 64-bit integer; got ${n}`);
  return n;
}

function checkInteger(name: string, value: unknown): bigint {
  if (typeof value === "bigint") return value;
  if (typeof value !== "number") throw invalid(`${name} must be a bigint or a number, not ${typeName(value)}`);
  if (!Number.isSafeInteger(value)) {
    throw invalid(`${name} must be a safe integer, not ${value}; use a bigint beyond 2^53 - 1`);
  }
  return BigInt(value);
}

export function checkIdempotencyKey(name: string, value: unknown): string {
  if (typeof value !== "string" || !/^[ -~]{1,255}$/.test(value)) {
    throw invalid(`${name} must be a string of 1 to 255 printable ASCII characters`);
  }
  return value;
}

/** Trims the token, which often comes from a file. Errors never quote it. */
export function checkToken(name: string, value: unknown): string {
  if (typeof value !== "string") throw invalid(`${name} must be a string, not ${typeName(value)}`);
  const token = value.trim();
  if (token === "") throw invalid(`${name} is empty; omit it to connect without authentication`);
  if (!/^[!-~]+$/.test(token)) throw invalid(`${name} contains whitespace, a control character or non-ASCII text`);
  if (/^(["']).*\1$/.test(token)) throw invalid(`${name} is enclosed in quotes; remove them`);
  return token;
}

/** Returns the distinct origins of a list or a comma-separated string of URLs. */
export function checkEndpoints(value: unknown): string[] {
  const urls: unknown = typeof value === "string" ? value.split(",") : value;
  if (!Array.isArray(urls)) {
    throw invalid(`endpoints must be an array or a comma-separated string of URLs, not ${typeName(value)}`);
  }
  if (urls.length === 0) throw invalid("endpoints is empty; give the URL of at least one node");
  return [...new Set(urls.map((url, i) => checkOrigin(`endpoints[${i}]`, url)))];
}

function checkOrigin(name: string, value: unknown): string {
  if (typeof value !== "string") throw invalid(`${name} must be a string, not ${typeName(value)}`);
  const text = value.trim();
  if (text === "") throw invalid(`${name} is empty`);
  if (text.includes("@")) throw invalid(`${name} must not contain credentials; use the token option`);
  if (/[?#]/.test(text)) throw invalid(`${name} must not have a query or fragment`);
  if (!/^https?:\/\//i.test(text)) throw invalid(`${name} must start with http:// or https://; got "${text}"`);
  if (!URL.canParse(text) || /[\s,]/.test(text)) throw invalid(`${name} is not a valid URL: "${text}"`);
  const url = new URL(text);
  if (!/^\/*$/.test(url.pathname)) throw invalid(`${name} must not have a path; got "${text}"`);
  return url.origin;
}
