// The stored form of the result of `once`.

import { Buffer } from "node:buffer";
import { isGeneratorObject, isPromise } from "node:util/types";

import { type Data, toBytes, toText } from "../core/bytes.js";
import { Declined, invalid, messageOf, ResultUnavailableError } from "../core/errors.js";
import { parse, stringify } from "../core/json.js";
import type { TxnResult } from "../store/txn.js";
import { markHandled } from "./nesting.js";

/** The outcome of a message that is complete. */
export interface Receipt<T> {
  result: T;
  /** Whether the message was already complete, so that this call changed nothing. */
  replayed: boolean;
  /**
   * The result of the message's transaction. After it has expired, only `succeeded` remains:
   * `results` is empty, and `revision` is the cluster's current one.
   */
  txn: TxnResult | undefined;
}

/** Converts a result to its stored form, which must not be empty, and back. */
export interface Serializer<T> {
  encode(value: T): Data;
  decode(bytes: Uint8Array): T;
}

type Json = string | number | boolean | null | undefined | readonly Json[] | { readonly [key: string]: Json };

type AfterJson<T> = T extends Json
  ? T
  : T extends bigint
    ? number | bigint
    : T extends { toJSON(): infer J }
      ? AfterJson<J>
      : T extends object
        ? MembersAfterJson<T>
        : T;

/** A mapped array type is evaluated eagerly, which would never end for a recursive type. */
type MembersAfterJson<T> = T extends readonly (infer E)[]
  ? E[] extends T
    ? AfterJson<E>[]
    : { [K in keyof T]: AfterJson<T[K]> }
  : { [K in keyof T]: AfterJson<T[K]> };

/**
 * A result after it was stored as JSON: undefined becomes null, a Date becomes a string, and a
 * bigint becomes a number if that is exact.
 */
export type Stored<T> = T extends ReturnType<() => void> ? null : AfterJson<T>;

/** The highest value of the setting inbox_result_bytes. */
const MAX_RESULT_BYTES = 4 << 20;

/**
 * The prefix of a stored result that holds a Declined. The prefix is not JSON, so no JSON result
 * can be mistaken for it, and no reader can mistake it for a success.
 */
const DECLINED = "kvonce-declined:";

export function checkSerializer(name: string, value: unknown): Serializer<unknown> {
  const { encode, decode } = Object(value) as Record<string, unknown>;
  if (typeof encode !== "function" || typeof decode !== "function") {
    throw invalid(`${name} must have the methods encode and decode`);
  }
  return value as Serializer<unknown>;
}

/** Rejects a result that stands for unfinished work, such as an array of promises. */
export function checkFinished(result: unknown): void {
  if (typeof result !== "object" || result === null) return;
  if (isGeneratorObject(result)) throw new TypeError("fn returned a generator instead of finishing its work");
  if (membersOf(result).some(isPromise)) {
    throw new TypeError("fn returned a promise inside its result instead of finishing its work");
  }
  if (hasObservable(result)) {
    throw new TypeError("fn returned an Observable instead of finishing its work; await it with lastValueFrom");
  }
}

/** Reports whether a result is an Observable, or is an array or a plain object that contains one. */
export function hasObservable(result: unknown): boolean {
  return isObservable(result) || membersOf(result).some(isObservable);
}

/** An instance of a class, such as a library's response, may hold promises for its own purposes. */
function membersOf(result: unknown): unknown[] {
  if (typeof result !== "object" || result === null) return [];
  const isPlain = Array.isArray(result) || Object.getPrototypeOf(result) === Object.prototype;
  return isPlain ? Object.values(result) : [];
}

/**
 * An Observable runs only for a subscriber. Other objects have a method `subscribe` too, so this
 * looks for the method by which RxJS and similar libraries recognize each other's Observables.
 */
function isObservable(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return false;
  const { observable: symbol } = Symbol as { observable?: symbol }; // Only a polyfill defines it.
  if (symbol !== undefined && symbol in value) return true;
  return "@@observable" in value;
}

/** Never returns an empty result, which marks a message whose result could not be stored. */
export function serialize(value: unknown, serializer: Serializer<unknown> | undefined): Uint8Array {
  if (value instanceof Declined) return Buffer.from(DECLINED + stringify(value.result ?? null));
  if (!serializer) return Buffer.from(stringify(value ?? null));
  const result = toBytes("the serializer's output", serializer.encode(value));
  if (result.length === 0) throw new TypeError("the serializer's output is empty");
  if (isDeclined(result)) throw new TypeError(`the serializer's output must not start with ${DECLINED}`);
  return result;
}

export function encodeResult(value: unknown, serializer: Serializer<unknown> | undefined): Uint8Array {
  let result: Uint8Array;
  try {
    result = serialize(value, serializer);
  } catch (error) {
    throw notStored("RESULT_NOT_STORED", error);
  }
  if (result.length > MAX_RESULT_BYTES) {
    throw notStored("RESULT_TOO_LARGE", new RangeError(`it has ${result.length} bytes, more than any cluster stores`));
  }
  return result;
}

/** Returns the result, or throws Declined. */
export function decodeResult(
  result: Uint8Array | undefined,
  serializer: Serializer<unknown> | undefined,
  replayed: boolean,
): unknown {
  if (!result) throw unavailable("ANSWER_GONE", "has expired");
  if (result.length === 0) throw unavailable("RESULT_NOT_STORED", "was not stored");
  const declined = isDeclined(result);
  let value: unknown;
  try {
    if (serializer && !declined) return serializer.decode(result);
    value = parse(toText(result.subarray(declined ? DECLINED.length : 0)));
  } catch (error) {
    // An import stores null without knowing the serializer's format.
    if (replayed && Buffer.from("null").equals(result)) return null;
    throw unavailable("RESULT_NOT_JSON", serializer ? "cannot be read by the serializer" : "is not JSON", error);
  }
  if (declined) throw markHandled(Object.assign(new Declined(value), { replayed }));
  return value;
}

/** An operator may have supplied plain text, or no result. */
export function verdictAsJson(result: Uint8Array): Uint8Array {
  try {
    if (!isDeclined(result)) parse(toText(result));
    return result;
  } catch {
    return Buffer.from(stringify(Buffer.from(result).toString() || null));
  }
}

function isDeclined(result: Uint8Array): boolean {
  return Buffer.from(DECLINED).equals(result.subarray(0, DECLINED.length));
}

export function notStored(code: string, cause: unknown): ResultUnavailableError {
  return unavailable(code, `cannot be stored: ${messageOf(cause)}`, cause);
}

function unavailable(code: string, why: string, cause?: unknown): ResultUnavailableError {
  const message = `the message was processed, but its result ${why}`;
  return new ResultUnavailableError(message, { code, outcome: "applied", action: "ack", cause });
}
