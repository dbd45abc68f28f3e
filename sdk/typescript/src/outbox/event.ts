// The outbox's events and their validation.

import { Buffer } from "node:buffer";

import { type Data, toBytes } from "../core/bytes.js";
import { invalid } from "../core/errors.js";
import { checkFields, checkString } from "../core/validate.js";

export interface NewOutboxEvent {
  /** Lets the receiver recognize a duplicate. Derive it from the operation, as in `order-9527/paid`. */
  key: string;
  /** Tells the publisher where the event goes. */
  topic: string;
  /** Events that share it are published in order. Lock the row that it stands for first. */
  orderKey?: string | undefined;
  headers?: Record<string, string> | undefined;
  body?: Data | undefined;
}

/** What a relay passes to its publisher. */
export interface OutboxEvent extends NewOutboxEvent {
  headers: Record<string, string>;
  /** The headers to send: the event's own, `Idempotency-Key` and, if it has one, `Order-Key`. */
  allHeaders: Record<string, string>;
  body: ReturnType<Uint8Array["slice"]>; // Uint8Array<ArrayBuffer>, which older compilers cannot parse
}

/**
 * Resolves only after the destination has confirmed the event. The signal aborts at the timeout. Throw
 * `GiveUp` to park the event; `attemptOf` helps to decide when.
 */
export type Publisher = (event: OutboxEvent, signal: AbortSignal) => Promise<unknown>;

export interface OutboxStatus {
  /** The number of unpublished events. */
  events: number;
  /** How many of them wait for a retry. */
  failing: number;
  oldestAgeMs: number;
}

export const MAX_NAME_BYTES = 255;
const MAX_HEADERS_BYTES = 8 << 10;

/** Returns the values for the statement "add", after the outbox's name. */
export function toColumns(event: NewOutboxEvent, limit: number): (Data | null)[] {
  checkFields("the event", event, ["key", "topic", "orderKey", "headers", "body"]);
  const { key, topic, headers: given = {} } = event;
  const headers = withoutInvalidTraceHeaders(given);
  const orderKey = event.orderKey ?? "";
  const body = toBytes("the body", event.body ?? "");
  let size = checkText("the key", key) + checkText("the topic", topic) + checkHeaders(headers) + body.length;
  if (orderKey !== "") size += checkText("the order key", orderKey);
  if (size > limit) throw invalid(`the event "${key}" has ${size} bytes, but the limit is ${limit}; see maxEventBytes`);
  return [key, topic, orderKey || null, JSON.stringify(headers), body];
}

export function isStringRecord(value: unknown): value is Record<string, string> {
  if (Object.prototype.toString.call(value) !== "[object Object]") return false;
  return Object.values(value as object).every((member) => typeof member === "string");
}

/** Drops the optional trace headers that would fail the transaction. Their values come from callers. */
function withoutInvalidTraceHeaders(headers: unknown): Record<string, string> {
  if (!isStringRecord(headers)) throw invalid("headers must be a plain object whose values are strings");
  let kept = Object.entries(headers);
  for (const optional of ["baggage", "tracestate"]) {
    const fits = Buffer.byteLength(kept.flat().join("")) <= MAX_HEADERS_BYTES;
    kept = kept.filter(([name, value]) => name.toLowerCase() !== optional || (fits && isValidHeader(name, value)));
  }
  return Object.fromEntries(kept);
}

function isValidHeader(name: string, value: string): boolean {
  try {
    checkHeaders({ [name]: value });
    return true;
  } catch {
    return false;
  }
}

function checkHeaders(headers: Record<string, string>): number {
  let size = 0;
  for (const [name, value] of Object.entries(headers)) {
    if (!/^[\w.-]{1,128}$/.test(name)) {
      throw invalid(`the header name ${JSON.stringify(name.slice(0, 130))} must have 1 to 128 letters, digits or "_.-"`);
    }
    if (/^(idempotency-key$|order-key$|kvonce-)/i.test(name)) throw invalid(`the header name ${name} is reserved`);
    size += name.length + checkText(`the header ${name}`, value, MAX_HEADERS_BYTES);
  }
  if (size > MAX_HEADERS_BYTES) throw invalid(`the headers have ${size} bytes, but the limit is ${MAX_HEADERS_BYTES}`);
  return size;
}

/** Rejects text that some protocol would change, and returns its size. */
export function checkText(field: string, value: unknown, limit = MAX_NAME_BYTES): number {
  const text = checkString(field, value);
  const size = Buffer.byteLength(text);
  if (size < 1 || size > limit) throw invalid(`${field} has ${size} bytes; it must have 1 to ${limit}`);
  if (!text.isWellFormed()) throw invalid(`${field} contains a lone surrogate, which UTF-8 cannot represent`);
  if (/\p{Cc}/u.test(text)) throw invalid(`${field} contains a control character, such as a line break`);
  if (/^ | $/.test(text)) throw invalid(`${field} starts or ends with a space`);
  return size;
}
