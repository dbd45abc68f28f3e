// The SQL inbox, which commits a message's key in the caller's own PostgreSQL transaction.

import { Buffer } from "node:buffer";
import { createHash, randomBytes } from "node:crypto";
import { setTimeout } from "node:timers/promises";

import { type Data, toBytes } from "../core/bytes.js";
import { checkingKey, Declined, errorFor, HandlerError, invalid, KvonceError, messageOf } from "../core/errors.js";
import { checkDuration, checkFields, checkFunction, checkUint64, optional } from "../core/validate.js";
import { RawFingerprint } from "../inbox/fingerprint.js";
import { requireIdentifying } from "../inbox/key-check.js";
import { handlerError, markHandled, Nesting } from "../inbox/nesting.js";
import {
  checkFinished,
  checkSerializer,
  decodeResult,
  serialize,
  type Serializer,
  type Stored,
} from "../inbox/result.js";
import type { Integer } from "../store/txn.js";
import { adapterOf } from "./adapter.js";
import { Cleanup } from "./cleanup.js";
import { explainNoTransaction, hasTransaction, queryNumber, queryRow, sqlState } from "./client.js";
import { toClient, toTransaction } from "./client.js";
import { Durability } from "./durability.js";
import { type InboxTables, type Statement, TABLES } from "./inbox-tables.js";
import { checkKeys, type ImportOptions, type ImportReport, KeyImport } from "./key-import.js";
import { type Call, exclusively } from "./overlap.js";
import { applyNames, checkSchema, inSchema, otherSchemas, qualify, queryNumberAndUnlock } from "./schemas.js";
import { isDatabaseError, TRANSACTION_TIMEOUT } from "./sqlstate.js";
import { STATEMENTS } from "./statements.js";
import { failOnStrayWrite } from "./stray-writes.js";
import { checkPrefix, checkTable, checkVersion, createTables, misconfigured, warnIfSlow } from "./tables.js";
import { askCitus, warnIfLocalToWorker } from "./tables.js";
import type { SqlBuilder, SqlBuilderTransaction, SqlClient, SqlDatabase, SqlTransaction } from "./types.js";

export interface SqlInboxOptions {
  /** The start of the table names. Consumers can share tables. Default: `kvonce_inbox`. */
  tablePrefix?: string | undefined;
  /**
   * The schema of the tables. By default each connection chooses, so tenants have separate keys. Calls
   * fail while the consumer's keys exist only in another schema.
   */
  schema?: string | undefined;
  /** How long a key is retained. An entity's sequence is retained twice as long. Default: 14 days. */
  retentionMs?: number | undefined;
}

export interface SqlOnceOptions {
  /** The message's content. A different body with the same key throws ConflictError. */
  body?: Data | undefined;
  /** Detects conflicts in place of `body`. It is hashed, unless it is a RawFingerprint. */
  fingerprint?: Data | undefined;
  /** What the message changes. It requires `sequence`. */
  entity?: Data | undefined;
  /** The message is `STALE` unless this exceeds the entity's last applied sequence. */
  sequence?: Integer | undefined;
}

/** The validated columns of one call's message. */
interface Message {
  id: Buffer;
  key: Buffer;
  fingerprint: Buffer;
  token: Buffer;
  entity: { id: Buffer; name: Buffer; sequence: string } | undefined;
}

const DAY_MS = 86_400_000;
const MAX_RESULT_BYTES = 1 << 20;
const LOCAL_TO_COORDINATOR =
  "Citus can commit a change to a distributed table without the key, and so repeat it, " +
  "because the inbox's tables are local; distribute them (docs/sql/growth.md)";

/**
 * One consumer's message keys, in tables of your own database. It needs no cluster and holds no
 * connection. Errors of the driver are thrown unchanged.
 */
export class SqlInbox {
  readonly #consumer: Buffer;
  readonly #prefix: string;
  readonly #schema: string | undefined;
  readonly #retentionMs: number;
  readonly #durability = new Durability();
  #checked = false;
  #knowsRetention: boolean;

  /** All processes that handle the same messages must use the same `consumer`. */
  constructor(dialect: "postgres" | "postgresql", consumer: Data, options: SqlInboxOptions = {}) {
    const fields = checkFields("options", options, ["tablePrefix", "schema", "retentionMs"]);
    const { tablePrefix = "kvonce_inbox", retentionMs } = fields;
    this.#consumer = toName("consumer", consumer, 1024);
    this.#prefix = checkPrefix(dialect, tablePrefix);
    this.#schema = checkSchema(fields.schema);
    this.#retentionMs = optional("retentionMs", retentionMs, checkDuration) ?? 14 * DAY_MS;
    this.#knowsRetention = retentionMs !== undefined;
    if (this.#retentionMs > 36_500 * DAY_MS) throw invalid("retentionMs must be at most 100 years");
  }

  /** Returns the statements that create the tables, for a migration tool. They can be repeated. */
  schema(): string {
    return this.#sql("schema");
  }

  /** @internal */
  get tables(): InboxTables {
    return {
      consumer: this.#consumer,
      retentionMs: this.#retentionMs,
      knowsRetention: this.#knowsRetention,
      sql: (name, table) => this.#sql(name, table),
      rowId: (name) => rowId(this.#consumer, Buffer.from(name)),
      toKey: (key) => toName("key", key),
    };
  }

  /** Creates the tables unless they exist. */
  async createSchema(db: SqlClient | SqlBuilder | SqlDatabase): Promise<void> {
    await warnIfSlow(createTables(toClient(db), (name) => this.#sql(name)));
  }

  /**
   * Checks the tables and the permissions. Call it at startup to fail early. Otherwise the first
   * `once` or `cleanup` runs the checks.
   */
  async check(db: SqlClient | SqlBuilder | SqlDatabase): Promise<void> {
    await warnIfSlow(this.#check(toClient(db)));
  }

  async #check(db: SqlClient): Promise<void> {
    await checkVersion(db, (name) => this.#sql(name), qualify(this.#prefix, this.#schema));
    for (const table of TABLES) {
      await checkTable(db, (name) => this.#sql(name), `${this.#prefix}_${table}`);
      if (!(await queryNumber(db, this.#sql("check_unique", table)))) {
        throw misconfigured(`table ${this.#prefix}_${table} must have the column id as its primary key`);
      }
    }
    if (this.#schema) await this.#checkKeysAreIn(db, `"${this.#schema}"`);
    await warnIfLocalToWorker(db, (name) => this.#sql(name), this.#prefix);
    if (await askCitus(db, this.tables.sql, this.#sql("local_to_coordinator"))) {
      process.emitWarning(LOCAL_TO_COORDINATOR, "KvonceWarning");
    }
    this.#durability.report(await db.query(this.#sql("check_durability")));
    this.#checked = true;
  }

  /** Rejects a schema that would make the consumer forget its keys. */
  async #checkKeysAreIn(db: SqlClient, own: string): Promise<void> {
    const hasKeys = (schema: string) => inSchema(this.#sql("has_keys"), schema, this.#consumer);
    const schemas = await otherSchemas(db, (name) => this.#sql(name));
    // hasKeys can read a whole table, so it runs only if there are other schemas.
    if (schemas.length === 0 || (await queryNumber(db, hasKeys(own)))) return;
    const query = (await hasTransaction(db)) ? queryNumberAndUnlock : queryNumber;
    for (const schema of schemas) {
      if (!(await query(db, hasKeys(schema)))) continue;
      throw misconfigured(
        `the consumer has keys in schema ${schema} and none in ${own}, so its messages would be applied again; ` +
          "remove the option schema to keep an inbox per tenant, copy the inbox's rows, " +
          "or give a new consumer its own name",
      );
    }
  }

  /**
   * Runs `fn(transaction)` in the open transaction, unless the key is recorded. The first call
   * and its duplicates return the result as it was stored in JSON.
   *
   * The key and the function's changes share a savepoint, so an error rolls back both. The call never
   * commits or retries. Acknowledge or dead-letter the message only after `inTransaction` has
   * returned, even if `fn` did not run: its commit waits for any synchronous replica.
   */
  once<C extends SqlClient & { totalCount?: never }, T>(
    client: C,
    key: Data,
    fn: (client: C) => T | Promise<T>,
    options: SqlOnceOptions & { serializer: Serializer<T> },
  ): Promise<T>;
  once<C extends SqlClient & { totalCount?: never }, T>(
    client: C,
    key: Data,
    fn: (client: C) => T,
    options?: SqlOnceOptions,
  ): Promise<Stored<Awaited<T>>>;
  /** The same, in a transaction of Knex or Drizzle. */
  once<C extends SqlBuilderTransaction, T>(
    transaction: C,
    key: Data,
    fn: (transaction: C) => T | Promise<T>,
    options: SqlOnceOptions & { serializer: Serializer<T> },
  ): Promise<T>;
  once<C extends SqlBuilderTransaction, T>(
    transaction: C,
    key: Data,
    fn: (transaction: C) => T,
    options?: SqlOnceOptions,
  ): Promise<Stored<Awaited<T>>>;
  /** The same, in a transaction of another ORM or of an adapter. */
  once<C extends SqlTransaction, T>(
    transaction: C,
    key: Data,
    fn: (transaction: C) => T | Promise<T>,
    options: SqlOnceOptions & { serializer: Serializer<T> },
  ): Promise<T>;
  once<C extends SqlTransaction, T>(
    transaction: C,
    key: Data,
    fn: (transaction: C) => T,
    options?: SqlOnceOptions,
  ): Promise<Stored<Awaited<T>>>;
  async once<C>(
    transaction: C,
    key: Data,
    fn: (client: C) => unknown,
    options: SqlOnceOptions & { serializer?: unknown } = {},
  ): Promise<unknown> {
    const client = toTransaction(transaction);
    checkFunction("fn", fn);
    const message = toMessage(this.#consumer, key, options);
    const serializer = optional("serializer", options.serializer, checkSerializer);
    this.#knowsRetention = true;
    const savepoint = "kvonce_" + message.token.toString("hex", 0, 8);
    let forgetChanges: (() => void) | undefined;
    const runHandler = () => {
      forgetChanges = adapterOf(client)?.beforeHandler?.();
      return run(fn, transaction, serializer);
    };
    const work = async () => {
      if (!this.#checked) await this.#check(client);
      const stored = await this.#claim(client, message);
      if (stored) return { result: stored, keep: false };
      const result = (await this.#advance(client, message)) ? await runHandler() : null;
      await this.#finish(client, message, result ? "done" : "stale", result);
      return { result, keep: true, value: result && readBack(result, serializer) };
    };
    const attempt = (call: Call) =>
      inSavepoint(client, savepoint, () => failOnStrayWrite(call, work)).catch((error: unknown) => {
        forgetChanges?.();
        throw error;
      });
    const { result, keep, value } = await warnIfSlow(exclusively(client, attempt));
    if (!result) throw stale(); // This is outside the savepoint, so that the caller can commit the record.
    if (keep) return value;
    // A Go handler may return no result.
    return result.length === 0 ? null : decodeResult(result, serializer, true);
  }

  /**
   * Records keys as done, so that a message with one of them is a duplicate whatever its body. Pass a
   * pool, or a client outside a transaction. It commits each batch and only extends the retention of
   * finished keys, so repeat it after an error. A string that looks like a misread line is rejected.
   */
  async importKeys<T>(
    db: SqlClient | SqlBuilder | SqlDatabase,
    keys: (Iterable<Data> | AsyncIterable<Data>) & object,
    options: ImportOptions<T> = {},
  ): Promise<ImportReport> {
    const client = toClient(db);
    checkKeys(keys);
    return new KeyImport(client, this.tables, importedResult(options)).run(keys, async () => {
      if (await warnIfSlow(hasTransaction(client))) {
        throw invalid("importKeys commits each batch, which a transaction prevents; pass the pool or database object");
      }
      await this.check(db);
    });
  }

  /**
   * Deletes the expired rows of all consumers in batches, and returns their number. Pass a pool, or a
   * client outside a transaction, so that each batch commits.
   */
  async cleanup(db: SqlClient | SqlBuilder | SqlDatabase): Promise<number> {
    const client = toClient(db);
    if (!this.#checked) await this.check(db);
    const cleanup = new Cleanup(this.tables);
    let deleted = 0;
    while (!cleanup.done) {
      const start = performance.now();
      const rows = await warnIfSlow(cleanup.deleteBatch(client));
      deleted += rows;
      if (rows > 0) await setTimeout(performance.now() - start); // A backlog must not starve other transactions.
    }
    return deleted;
  }

  /**
   * Makes the message's row pending with this call's token, after any concurrent copy has ended. For
   * a duplicate, it returns the stored result instead.
   */
  async #claim(client: SqlClient, m: Message): Promise<Buffer | undefined> {
    const values = [m.id, this.#consumer, m.key, m.fingerprint, m.token, this.#retentionMs];
    const row = await queryRow(client, this.#sql("claim"), values);
    const [token, state, fingerprint, result] = row as [Buffer, string, Buffer, Buffer | null];
    if (m.token.equals(token)) return undefined;
    if (canReclaim(state, fingerprint, m.fingerprint)) {
      await this.#reclaim(client, m, token);
      return undefined;
    }
    const rejected = { outcome: "not_applied", action: "dead_letter" } as const;
    if (!matchesFingerprint(fingerprint, m.fingerprint)) {
      throw errorFor("a different message has the same key", { code: "CONFLICT", ...rejected });
    }
    if (state === "done") return result ?? Buffer.alloc(0);
    if (state === "stale") throw stale();
    if (state === "dead") {
      const text = `the message was rejected permanently: ${result?.toString() ?? ""}`;
      throw errorFor(text, { code: "DEAD", ...rejected });
    }
    if (state === "discarded") {
      const text = "an operator has discarded the message; a correction needs another fingerprint";
      throw errorFor(text, { code: "DEAD", ...rejected });
    }
    const text = "a function committed before it finished, so the message may be partly applied";
    throw errorFor(text, { code: "UNCERTAIN", outcome: "unknown" });
  }

  /** Takes over a readmitted or discarded row, which has that token. */
  async #reclaim(client: SqlClient, m: Message, token: Buffer): Promise<void> {
    await client.query(this.#sql("reclaim"), [m.fingerprint, m.token, this.#retentionMs, m.id]);
    // An uncertain attempt may have advanced the entity, which must not make this one stale.
    if (m.entity) await client.query(this.#sql("reclaim_entity"), [m.token, m.entity.id, token]);
  }

  /** Locks the message's entity and advances its sequence. Returns false if the message is stale. */
  async #advance(client: SqlClient, { entity, token }: Message): Promise<boolean> {
    if (!entity) return true;
    const values = [entity.id, this.#consumer, entity.name, entity.sequence, token, 2 * this.#retentionMs];
    const [advancedBy] = await queryRow(client, this.#sql("advance"), values);
    return token.equals(advancedBy as Buffer);
  }

  async #finish(client: SqlClient, m: Message, state: string, result: Buffer | null): Promise<void> {
    if ((await client.query(this.#sql("finish"), [state, result, m.id, m.token])).rowCount !== 1) throw ended();
  }

  #sql(name: Statement, table?: string): string {
    const text = STATEMENTS[name]
      .replaceAll("{table}", table ? `kvonce_inbox_${table}` : "{table}")
      .replaceAll("{keep}", table === "messages" ? "AND state <> 'pending'" : "");
    return applyNames(text, "kvonce_inbox", this.#prefix, this.#schema);
  }
}

/** Undoes the changes of `work` if it throws or does not want to keep them. */
async function inSavepoint<T extends { keep: boolean }>(client: SqlClient, name: string, work: () => Promise<T>) {
  const release = `RELEASE SAVEPOINT ${name}`;
  const undo = `ROLLBACK TO SAVEPOINT ${name}; ${release}`;
  await client.query(`SAVEPOINT ${name}`).catch(explainNoTransaction);
  try {
    const outcome = await work();
    await client.query(outcome.keep ? release : undo);
    return outcome;
  } catch (error) {
    await client.query(undo).catch((undoError: unknown) => {
      // The transaction has ended or is aborted, so it cannot commit any part of the work.
      if (/^40(001|P01)$/.test(sqlState(error)) || sqlState(undoError) === TRANSACTION_TIMEOUT) return;
      if (/^(25P01|3B001)$/.test(sqlState(undoError))) {
        if (error instanceof HandlerError && error.outcome === "unknown") return;
        if (isDatabaseError(error)) return;
        throw ended(error); // The error itself would suggest that only this call was undone.
      }
      const text = `cannot undo a failed call (${messageOf(undoError)}); roll back the transaction`;
      throw errorFor(text, { code: "UNAVAILABLE", outcome: "unknown", cause: error });
    });
    throw error;
  }
}

async function run<C>(fn: (client: C) => unknown, client: C, serializer?: Serializer<unknown>): Promise<Buffer> {
  const nesting = new Nesting();
  let value: unknown;
  try {
    value = await fn(client);
  } catch (error) {
    const nested = error instanceof KvonceError || (error instanceof Declined && nesting.isNested(error));
    if (nested) throw handlerError(error);
    if (!(error instanceof Declined)) throw markHandled(error);
    value = error;
  }
  // Throwing it would roll back the caller's transaction, and the record with it.
  if (value instanceof Declined) {
    const text = "the SQL inbox cannot store Declined; return an ordinary result that describes the rejection";
    throw new HandlerError(text, { code: "HANDLER_FAILED", outcome: "not_applied", cause: value });
  }
  checkFinished(value);
  const result = Buffer.from(serializer ? serialize(value, serializer) : serializeAsJson(value));
  if (result.length <= MAX_RESULT_BYTES) return result;
  const text = `the result has ${result.length} bytes, but the limit is ${MAX_RESULT_BYTES}`;
  throw new KvonceError(text, { code: "RESULT_TOO_LARGE", outcome: "not_applied" });
}

/** Existing code often returns a response or an entity, and JSON's own error does not say what to do. */
function serializeAsJson(value: unknown): Uint8Array {
  try {
    return serialize(value, undefined);
  } catch (cause) {
    if (!(cause instanceof TypeError)) throw cause;
    const remedy = "return plain data or nothing, and build any response after the commit, or pass a serializer";
    throw new TypeError(`the result of fn cannot be stored; ${remedy}: ${cause.message}`, { cause });
  }
}

/** Decodes a new result. A failure rolls back the savepoint, so it must not advise acknowledging. */
function readBack(result: Buffer, serializer?: Serializer<unknown>): unknown {
  try {
    return decodeResult(result, serializer, false);
  } catch (error) {
    const { cause } = error as KvonceError;
    const text = `the result cannot be decoded after it was encoded: ${messageOf(cause)}`;
    throw new KvonceError(text, { code: "RESULT_NOT_JSON", outcome: "not_applied", cause });
  }
}

function importedResult(options: unknown): Buffer {
  const { result, ...fields } = checkFields("options", options, ["result", "serializer"]);
  const serializer = optional("serializer", fields.serializer, checkSerializer);
  if (result instanceof Declined) throw invalid("the SQL inbox cannot store Declined; pass an ordinary result");
  try {
    return toName("it", serialize(result, result === undefined ? undefined : serializer), MAX_RESULT_BYTES);
  } catch (error) {
    throw invalid(`result cannot be stored: ${messageOf(error)}`);
  }
}

/** Reports whether a row admits a message: the readmitted one, or the correction of a discarded one. */
export function canReclaim(state: string, stored: Buffer, fingerprint: Uint8Array): boolean {
  if (state === "discarded") return !stored.equals(fingerprint);
  return state === "released" && matchesFingerprint(stored, fingerprint);
}

/** An imported key has an empty fingerprint, which matches every message. */
function matchesFingerprint(stored: Buffer, fingerprint: Uint8Array): boolean {
  return stored.length === 0 || Buffer.compare(stored, fingerprint) === 0;
}

function toMessage(consumer: Buffer, key: unknown, options: unknown): Message {
  const fields = checkFields("options", options, ["body", "fingerprint", "entity", "sequence", "serializer"]);
  const body = optional("body", fields.body, toBytes);
  const fingerprint = optional("fingerprint", fields.fingerprint, toBytes);
  const content = fingerprint?.length ? fingerprint : (body ?? "");
  const isRaw = fields.fingerprint instanceof RawFingerprint;
  const entity = optional("entity", fields.entity, toName);
  const sequence = optional("sequence", fields.sequence, checkUint64)?.toString().padStart(20, "0");
  if (!entity !== !sequence) throw invalid("set both entity and sequence, or neither");
  const name = checkingKey(() => requireIdentifying("key", toName("key", key), { body }));
  if (entity) checkingKey(() => requireIdentifying("entity", entity, { body }));
  return {
    id: rowId(consumer, name),
    key: name,
    fingerprint: isRaw ? Buffer.from(content) : createHash("sha256").update(content).digest(),
    token: randomBytes(16),
    entity: entity && sequence ? { id: rowId(consumer, entity), name: entity, sequence } : undefined,
  };
}

function toName(name: string, data: unknown, limit = 4096): Buffer {
  const value = Buffer.from(toBytes(name, data));
  if (value.length >= 1 && value.length <= limit) return value;
  throw invalid(`${name} has ${value.length} bytes; it must have 1 to ${limit}`);
}

/** A hash compares byte for byte under every collation, and fits into every index. */
function rowId(...parts: Buffer[]): Buffer {
  const hash = createHash("sha256");
  for (const part of parts) {
    const length = Buffer.alloc(4);
    length.writeUInt32BE(part.length);
    hash.update(length).update(part);
  }
  return hash.digest();
}

function ended(cause?: unknown): HandlerError {
  const text =
    "the transaction ended before fn returned, so its earlier work may be undone too; " +
    "fn must not commit, roll back or ignore a database error";
  // Many loggers omit an error's cause.
  const failure = cause === undefined ? "" : `; it failed with: ${messageOf(cause)}`;
  return new HandlerError(text + failure, { code: "HANDLER_FAILED", outcome: "unknown", cause });
}

function stale(): KvonceError {
  const text = "a message with the same or a higher sequence was already applied for this entity";
  return new KvonceError(text, { code: "STALE", outcome: "not_applied", action: "ack" });
}
