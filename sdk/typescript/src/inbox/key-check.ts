// Recognizes message keys and entities that unrelated messages would share.

import { Buffer } from "node:buffer";

import { invalid } from "../core/errors.js";

/** What programming languages print for a variable without a value. */
export const UNSET = ["undefined", "null", "NaN", "None", "nil", "<nil>"];

/** Such words with only punctuation around them, as in "undefined:undefined". */
const ONLY_PLACEHOLDERS = /^[ -/:-@[-`{-~]*(?:(?:undefined|null|NaN|None|nil|object Object)[ -/:-@[-`{-~]*)+$/;

/**
 * A floating-point number of 10^16 or more is too large to hold every integer. It has one digit
 * before its point, unlike the timestamp that starts a message ID of Postfix.
 */
const ROUNDED_NUMBER = /(?<!\d)\d\.\d{8,17}(e\+|E)(1[6-9]|[2-9]\d)\b/;

/** An ID in quotes is never rounded. */
const LONG_JSON_NUMBER = /(?:^|[:,[])\s*-?(\d{16,})\s*(?=$|[,\]}])/g;

/** The parts of a message from which a key can be derived. */
export interface KeySource {
  body?: Uint8Array | undefined;
  headers?: unknown;
}

/** Returns the name, unless it is a placeholder or contains a rounded number. */
export function requireIdentifying<T extends Uint8Array>(kind: string, name: T, source: KeySource): T {
  const text = toLatin1(name);
  if (ONLY_PLACEHOLDERS.test(text)) {
    throw invalid(
      `the ${kind} "${text}" looks like a missing field, which other messages would share; ` +
        "reject a message without that field, or escape the value if it is real",
    );
  }
  if (ROUNDED_NUMBER.test(text) || longIntegers(text).some((digits) => isRounded(digits, source))) {
    throw invalid(
      `the ${kind} contains a rounded number, which other messages would share; ` +
        "read an ID above 2^53 as text, or have the producer send it as a string",
    );
  }
  return name;
}

/** Reports whether amqplib or `JSON.parse` has made these digits from a number that it cannot represent. */
function isRounded(digits: string, { body, headers }: KeySource): boolean {
  const value = Number(digits);
  if (Number.isSafeInteger(value) || !Number.isFinite(value)) return false;
  if (digits !== `${value}` && digits !== `${BigInt(value)}`) return false;
  if (Object.values(headers ?? {}).some((each) => each === value || each === -value)) return true;
  const text = body ? toLatin1(body) : "";
  if (longIntegers(text).includes(digits)) return false;
  return [...text.matchAll(LONG_JSON_NUMBER)].some(([, number]) => Number(number) === value);
}

function longIntegers(text: string): string[] {
  return text.match(/\d{16,}/g) ?? [];
}

function toLatin1(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("latin1");
}
