// Records the keys that another deduplicator has processed as done in the SQL inbox.

import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";

import type { Data } from "../core/bytes.js";
import { invalid, InvalidArgumentError, messageOf, OutcomeUnknownError } from "../core/errors.js";
import { typeName } from "../core/validate.js";
import type { Serializer } from "../inbox/result.js";
import { property } from "./adapter.js";
import { sqlState } from "./client.js";
import type { InboxTables } from "./inbox-tables.js";
import { warnIfSlow } from "./tables.js";
import type { SqlClient } from "./types.js";

export interface ImportOptions<T = unknown> {
  /** What a duplicate of each imported key returns. Default: null. */
  result?: T | undefined;
  /** Stores `result` in a format of your choice, in place of JSON. */
  serializer?: Serializer<T> | undefined;
}

/** The outcome of `SqlInbox.importKeys`. */
export interface ImportReport {
  /** The number of new keys. */
  imported: number;
  /** The number of keys that were already done or stale, including repetitions in the input. */
  found: number;
  /** The other keys, whose records are unchanged and need an operator's decision. */
  rejected: { key: Data; reason: "unfinished" | "dead" }[];
}

interface Row {
  id: Buffer;
  name: Buffer;
  key: Data;
}

const BATCH_KEYS = 500;
/** Each row of a statement repeats the result. */
const BATCH_RESULT_BYTES = 1 << 20;
const MAX_ATTEMPTS = 10;
const PROGRESS_MS = 10_000;

/**
 * Signs that an imported key was read incorrectly. Such a key would match no message, so a
 * redelivery of its message would be applied again.
 */
const MISREAD: [RegExp, string][] = [
  [/[\0\uFFFD]/, "contains NUL or U+FFFD, which suggests that it was read in the wrong encoding"],
  [/\uFEFF/, "contains a byte order mark"],
  [/[\r\n]/, "contains a line ending"],
  [/^\p{White_Space}|\p{White_Space}$/u, "starts or ends with white space"],
];

function checkText(key: string): void {
  for (const [pattern, problem] of MISREAD) {
    if (pattern.test(key)) throw invalid(`key ${problem} (if the message's key really does, pass it as bytes)`);
  }
}

export function checkKeys(keys: unknown): void {
  if (property(keys, "readableObjectMode") === false) {
    throw invalid("keys is a stream of bytes, whose chunks are not keys; split it into lines with node:readline");
  }
  const isIterable = property(keys, Symbol.iterator) ?? property(keys, Symbol.asyncIterator);
  if (!isIterable || typeof keys === "string" || ArrayBuffer.isView(keys)) {
    throw invalid(`keys must be an iterable of keys, such as an array, not ${typeName(keys)}`);
  }
}

/** One call's import. Each batch is one statement, which commits by itself. */
export class KeyImport {
  readonly #report: ImportReport = { imported: 0, found: 0, rejected: [] };
  /** A new row of each batch, by ID. */
  readonly #witnesses = new Map<string, Row>();
  #loggedAt = performance.now();

  constructor(
    private readonly client: SqlClient,
    private readonly tables: InboxTables,
    private readonly result: Buffer,
  ) {}

  /** Starts to iterate before it awaits `prepare`, because readline drops the lines that arrive earlier. */
  async run(keys: Iterable<Data> | AsyncIterable<Data>, prepare: () => Promise<void>): Promise<ImportReport> {
    const size = Math.min(BATCH_KEYS, Math.floor(BATCH_RESULT_BYTES / this.result.length));
    const batch: Row[] = [];
    let index = 0;
    for await (const key of keys) {
      if (index === 0) await prepare();
      batch.push(this.#toRow(key, index++));
      if (batch.length >= size) await this.#import(batch.splice(0));
    }
    if (batch.length > 0) await this.#import(batch);
    await this.#verify(size);
    if (index === 0) {
      process.emitWarning("nothing was imported, because the input has no keys; check its source", "KvonceWarning");
    }
    const { length } = this.#report.rejected;
    const problem = `${length} keys were not imported, because their messages are unfinished or dead`;
    if (length > 0) process.emitWarning(`${problem}; see the report, and resolve them`, "KvonceWarning");
    return this.#report;
  }

  /** A failover can lose committed batches, and a pool can hide it. A witness is then new again. */
  async #verify(size: number): Promise<void> {
    const [rows, token] = [inOrder([...this.#witnesses.values()]), randomBytes(16)];
    while (rows.length > 0) {
      const stored = await warnIfSlow(this.#insert(rows.splice(0, size), token));
      if (stored.some(([, holder]) => token.equals(holder))) throw lostKeys();
    }
  }

  #toRow(key: Data, index: number): Row {
    try {
      if (typeof key === "string") checkText(key);
      const name = this.tables.toKey(key);
      return { id: this.tables.rowId(name), name, key: typeof key === "string" ? key : name };
    } catch (error) {
      const { imported } = this.#report;
      throw new InvalidArgumentError(
        `keys[${index}]: ${messageOf(error)}; ${imported} keys were imported, so correct it and repeat the import`,
        { code: "INVALID_ARGUMENT", outcome: imported > 0 ? "unknown" : "not_applied" },
      );
    }
  }

  async #import(batch: Row[]): Promise<void> {
    const token = randomBytes(16);
    const stored = await warnIfSlow(this.#insert(inOrder(batch), token));
    const states = new Map(stored.map(([id, , state]) => [id.toString("hex"), state]));
    const added = new Set(stored.filter(([, holder]) => token.equals(holder)).map(([id]) => id.toString("hex")));
    // The input can repeat a lost witness, which would hide the loss.
    if ([...added].some((id) => this.#witnesses.has(id))) throw lostKeys();
    const witness = batch.find(({ id }) => added.has(id.toString("hex")));
    if (witness) this.#witnesses.set(witness.id.toString("hex"), witness);
    for (const { id, key } of batch) {
      const state = states.get(id.toString("hex"));
      if (added.delete(id.toString("hex"))) this.#report.imported++;
      else if (state === "done" || state === "stale") this.#report.found++;
      else this.#report.rejected.push({ key, reason: isRejected(state) ? "dead" : "unfinished" });
    }
    this.#logProgress();
  }

  /** Returns each row, whether it is new or not. */
  async #insert(rows: Row[], token: Buffer): Promise<[id: Buffer, token: Buffer, state: string][]> {
    const { consumer, retentionMs, sql } = this.tables;
    const tuples = Array<string>(rows.length).fill(sql("import_keys_row")).join(", ");
    let parameter = 0;
    const text = sql("import_keys").replace("{rows}", () => tuples.replace(/\$\d+/g, () => `$${++parameter}`));
    const values = rows.flatMap(({ id, name }) => [id, consumer, name, token, this.result, retentionMs]);
    for (let attempt = 1; ; attempt++) {
      try {
        return (await this.client.query(text, values)).rows.map(Object.values) as [Buffer, Buffer, string][];
      } catch (error) {
        // A worker that handles several messages in one transaction can deadlock with a batch.
        if (attempt < MAX_ATTEMPTS && /^40(001|P01)$/.test(sqlState(error))) continue;
        throw incomplete(error);
      }
    }
  }

  #logProgress(): void {
    if (performance.now() - this.#loggedAt < PROGRESS_MS) return;
    this.#loggedAt = performance.now();
    const { imported, found, rejected } = this.#report;
    console.warn(`kvonce: importing keys: ${imported} imported, ${found} found and ${rejected.length} rejected so far`);
  }
}

/** Returns the distinct rows in the order of their IDs. */
function inOrder(rows: Row[]): Row[] {
  const distinct = [...new Map(rows.map((row) => [row.id.toString("hex"), row])).values()];
  return distinct.sort((a, b) => Buffer.compare(a.id, b.id));
}

function lostKeys(): OutcomeUnknownError {
  return incomplete(new Error("the database has lost imported keys, as in a failover"));
}

function incomplete(cause: unknown): OutcomeUnknownError {
  const text = `the import is incomplete, so repeat it: ${messageOf(cause)}`;
  return new OutcomeUnknownError(text, { code: "UNAVAILABLE", outcome: "unknown", cause });
}

function isRejected(state: unknown): boolean {
  return state === "dead" || state === "discarded";
}
