// Transactions: their types, and their conversion to and from the JSON of the HTTP API.
// Defaults are explicit, as in the Python client: an idempotency key identifies one JSON value.

import { bytesField, type Data, readOptionalBytes, toBytes, toKey } from "../core/bytes.js";
import { invalid, KvonceError } from "../core/errors.js";
import { asObject, type JsonObject, readBoolean, readInteger, readObjects } from "../core/json.js";
import {
  checkBoolean,
  checkDuration,
  checkFields,
  checkInt64,
  checkUint64,
  optional,
  typeName,
} from "../core/validate.js";
import { Entry } from "./entry.js";
import type { Lifetime } from "./lifetime.js";

/** A 64-bit integer. A number must be a safe integer. */
export type Integer = bigint | number;

export type Relation = "=" | "!=" | "<" | "<=" | ">" | ">=";

/** Compares one attribute of a key. `op` defaults to `=`. */
export type Compare =
  | { key: Data; op?: Relation; value: Data }
  | { key: Data; op?: Relation; number: Integer }
  | { key: Data; op?: Relation; version: Integer }
  | { key: Data; op?: Relation; createRevision: Integer }
  | { key: Data; op?: Relation; modRevision: Integer }
  | { key: Data; op?: "="; exists: boolean };

export type Operation =
  | { get: { key: Data } }
  | { put: { key: Data; value: Data; ttlMs?: number | undefined } }
  /** In a session, the cluster deletes the key when the session closes or expires. */
  | { put: { key: Data; value: Data; ephemeral: boolean } }
  /** Keeps the key's expiry and owner. A missing key fails the transaction with `NOT_FOUND`. */
  | { put: { key: Data; value: Data; keepTtl: boolean } }
  /**
   * Creates a key that sorts after the prefix's earlier ones, and returns it as the result's `key`.
   * The prefix must end in "/". If another of its keys sorts after the new one, the whole transaction
   * fails with `LATER_KEY_EXISTS`.
   */
  | { putNext: { prefix: Data; value: Data; ttlMs?: number | undefined } }
  /** Like `Client.refresh`, but a missing key only makes the result's `number` 0. */
  | { refresh: { key: Data; ttlMs: number } }
  /** Fails the whole transaction with LockLostError unless this `Lock.key` holds its lock. */
  | { checkLock: { key: Data } }
  | { delete: { key: Data } }
  | { increment: { key: Data; by?: Integer | undefined; min?: Integer | undefined } }
  | { append: { key: Data; suffix: Data } }
  /** `end` is exclusive. An empty `end` deletes every key from `start` on. */
  | { deleteRange: { start: Data; end: Data } };

/** If every comparison holds, the `then` operations run; otherwise the `else` operations run. */
export interface Txn {
  compare?: readonly Compare[] | undefined;
  then?: readonly Operation[] | undefined;
  else?: readonly Operation[] | undefined;
}

/** A transaction that commits with a message. By default, a failed comparison rejects it. */
export interface MessageTxn extends Txn {
  /** Completes the message even if a comparison fails. `else` requires it. */
  recordFailed?: boolean | undefined;
}

/** The result of one operation. Only the field for its kind is meaningful; a `put` has none. */
export interface OperationResult {
  /** For `get`: the entry, or undefined if the key does not exist. */
  entry?: Entry | undefined;
  /** For `increment`: the new value. For `refresh`: 1 if the key was found, and otherwise 0. */
  number?: bigint;
  /** For `delete` and `deleteRange`: the number of keys deleted. */
  deleted?: number;
  /** For `append`: the new length of the value in bytes. */
  length?: number;
  /** For `putNext`: the key that it created. */
  key?: Uint8Array;
}

export interface TxnResult {
  /** Whether every comparison held. */
  succeeded: boolean;
  revision: bigint;
  /** One result for each operation of the branch that ran. */
  results: OperationResult[];
  /** Set if a session's transaction wrote an ephemeral key. */
  lifetime?: Lifetime;
}

export type EncodedTxn = Record<"compare" | "then" | "else", JsonObject[]>;

/** Validates the field at path, and returns its JSON form. */
type FieldEncoder = (path: string, value: unknown) => JsonObject;

const key: FieldEncoder = (path, value) => bytesField("key", toKey(path, value));

const prefix: FieldEncoder = (path, value) => {
  const bytes = toBytes(path, value);
  if (bytes.at(-1) !== "/".charCodeAt(0)) throw invalid(`${path} must end in "/"`);
  return bytesField("prefix", bytes);
};

const ephemeral: FieldEncoder = (path, value) => (optional(path, value, checkBoolean) ? { ephemeral: true } : {});

const keepTtl: FieldEncoder = (path, value) => (optional(path, value, checkBoolean) ? { keep_ttl: true } : {});

function data(name: string): FieldEncoder {
  return (path, value) => bytesField(name, toBytes(path, value));
}

function required(name: string, check: (path: string, value: unknown) => unknown): FieldEncoder {
  return (path, value) => ({ [name]: check(path, value) });
}

function omittable(name: string, check: (path: string, value: unknown) => unknown, fallback?: unknown): FieldEncoder {
  return (path, value) => ({ [name]: optional(path, value, check) ?? fallback });
}

function operation(name: string, encoders: Record<string, FieldEncoder>): FieldEncoder {
  return (path, value) => {
    const fields = checkFields(path, value, Object.keys(encoders));
    const json: JsonObject = {};
    for (const [field, encode] of Object.entries(encoders)) {
      Object.assign(json, encode(`${path}.${field}`, fields[field]));
    }
    return { [name]: json };
  };
}

function put(path: string, value: unknown): JsonObject {
  const ttlMs = omittable("ttl_ms", checkDuration);
  const json = operation("put", { key, value: data("value"), ttlMs, ephemeral, keepTtl })(path, value);
  const fields = asObject(json.put);
  if (fields.keep_ttl && (fields.ttl_ms || fields.ephemeral)) {
    throw invalid(`${path}.keepTtl cannot be combined with ttlMs or ephemeral`);
  }
  return json;
}

const RELATIONS: readonly Relation[] = ["=", "!=", "<", "<=", ">", ">="];

const TARGETS: Record<string, FieldEncoder> = {
  value: data("value"),
  number: required("number", checkInt64),
  version: required("version", checkUint64),
  createRevision: required("create_revision", checkUint64),
  modRevision: required("mod_revision", checkUint64),
  exists: required("exists", checkBoolean),
};

const OPERATIONS: Record<string, FieldEncoder> = {
  get: operation("get", { key }),
  put,
  putNext: operation("put_next", { prefix, value: data("value"), ttlMs: omittable("ttl_ms", checkDuration) }),
  checkLock: operation("check_lock", { key }),
  delete: operation("delete", { key }),
  increment: operation("increment", { key, by: omittable("by", checkInt64, 1n), min: omittable("min", checkInt64) }),
  append: operation("append", { key, suffix: data("suffix") }),
  deleteRange: operation("delete_range", { start: data("start"), end: data("end") }),
  refresh: operation("refresh", { key, ttlMs: required("ttl_ms", checkDuration) }),
};

/** Returns the comparison of a compare-and-swap. */
export function expecting(key: Data, expected: Data | null): Compare {
  return expected === null ? { key, exists: false } : { key, value: toBytes("expected (null for absent)", expected) };
}

/** Throws the error of a single refresh whose key is missing. */
export function checkRefreshed({ results }: TxnResult): void {
  if (results[0]?.number) return;
  throw new KvonceError("the key does not exist or has expired", { code: "NOT_FOUND", outcome: "not_applied" });
}

export function isEphemeral({ put }: JsonObject): boolean {
  return (put as JsonObject | undefined)?.ephemeral === true;
}

export function encodeTxn(txn: unknown): EncodedTxn {
  const encoded = encodeBranches(checkFields("the transaction", txn, ["compare", "then", "else"]));
  if (isEmpty(encoded)) throw invalid("the transaction must have at least one entry in compare, then or else");
  return encoded;
}

/** Returns the fields with which `process` and `complete` carry a transaction. */
export function encodeMessageTxn(txn: unknown): JsonObject {
  const fields = checkFields("the transaction", txn, ["compare", "then", "else", "recordFailed"]);
  const encoded = encodeBranches(fields);
  const recordFailed = optional("recordFailed", fields.recordFailed, checkBoolean) ?? false;
  if (encoded.else.length > 0 && !recordFailed) {
    throw invalid("else needs recordFailed: true, because a failed comparison would reject the transaction");
  }
  return isEmpty(encoded) ? {} : { txn: encoded, record_failed: recordFailed };
}

function encodeBranches(fields: JsonObject): EncodedTxn {
  return {
    compare: encodeList("compare", fields.compare, encodeCompare),
    then: encodeList("then", fields.then, encodeOperation),
    else: encodeList("else", fields.else, encodeOperation),
  };
}

function isEmpty(txn: EncodedTxn): boolean {
  return Object.values(txn).every((list) => list.length === 0);
}

function encodeList(path: string, list: unknown, encode: FieldEncoder): JsonObject[] {
  if (list === undefined) return [];
  if (!Array.isArray(list)) throw invalid(`${path} must be an array, not ${typeName(list)}`);
  return Array.from(list, (element, i) => encode(`${path}[${i}]`, element));
}

function encodeCompare(path: string, compare: unknown): JsonObject {
  const fields = checkFields(path, compare, ["key", "op", ...Object.keys(TARGETS)]);
  const op = optional(`${path}.op`, fields.op, checkRelation) ?? "=";
  return { ...key(`${path}.key`, fields.key), op, ...encodeOneOf(path, fields, TARGETS) };
}

function checkRelation(path: string, op: unknown): unknown {
  if (!RELATIONS.some((known) => known === op)) throw invalid(`${path} must be one of ${RELATIONS.join(", ")}`);
  return op;
}

function encodeOperation(path: string, op: unknown): JsonObject {
  return encodeOneOf(path, checkFields(path, op, Object.keys(OPERATIONS)), OPERATIONS);
}

function encodeOneOf(path: string, fields: JsonObject, choices: Record<string, FieldEncoder>): JsonObject {
  const [chosen, ...others] = Object.entries(choices).filter(([name]) => name in fields);
  if (!chosen || others.length > 0) {
    throw invalid(`${path} must have exactly one of ${Object.keys(choices).join(", ")}`);
  }
  const [name, encode] = chosen;
  return encode(`${path}.${name}`, fields[name]);
}

/** Without the transaction, which a duplicate does not know, every field but `key` is always set. */
export function decodeTxnResult(txn: EncodedTxn | undefined, json: JsonObject): TxnResult {
  const succeeded = readBoolean(json, "succeeded");
  const results = readObjects(json, "ops");
  const ops = txn?.[succeeded ? "then" : "else"] ?? results.map(() => EVERY_KIND);
  return {
    succeeded,
    revision: readInteger(json, "revision"),
    results: ops.map((op, i) => decodeOperationResult(op, asObject(results[i]))),
  };
}

const EVERY_KIND = { get: {}, increment: {}, append: {}, delete: {} };

function decodeOperationResult(op: JsonObject, json: JsonObject): OperationResult {
  const created = readOptionalBytes(json, "key");
  return {
    ...(created && { key: created }),
    ...("get" in op && { entry: json.previous === undefined ? undefined : new Entry(asObject(json.previous)) }),
    ...(("increment" in op || "refresh" in op) && { number: readInteger(json, "number") }),
    ...("append" in op && { length: Number(readInteger(json, "length")) }),
    ...(("delete" in op || "delete_range" in op) && { deleted: Number(readInteger(json, "deleted")) }),
  };
}
