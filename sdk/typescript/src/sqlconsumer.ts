// The consumer whose handler runs in a transaction with the SQL inbox.

import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";

import { Consumer, type ConsumerOptions, type Job, type Key, toName, type Verdict } from "./consumer.js";
import { type BrokerMessage, describe, headerValue } from "./consumermessage.js";
import { AuthError, invalid, InvalidArgumentError, KvonceError, messageOf, RetryLater } from "./errors.js";
import { CLEANUP_BATCH, type InboxTables, SqlInbox, TABLES } from "./sql.js";
import { connectionOf, queryRow, type SqlClient, type SqlPool, sqlState, toTransaction } from "./sqlclient.js";
import type { Integer } from "./txn.js";
import { checkFunction, checkUint64, optional } from "./validate.js";

/** Connections, deadlocks, serialization failures, resources, shutdowns, lock timeouts and standbys. */
const TRANSIENT = /^(08...|40...|53...|57P0.|55P03|25006|UNAVAILABLE)$/;
/** node-postgres reports a lost connection without a code. */
const LOST = /Connection terminated|connection error and is not queryable|ECONNRESET|EPIPE/;
/** The database accepted the key before each of these errors, so it is no outage if they continue. */
const MAX_TRANSIENT_ERRORS = 10;
const FOREVER_MS = 2n ** 62n;

/** Runs `work` in a new transaction, and resolves after its commit: `(work) => db.transaction(work)`. */
export type Transact<C> = (work: (transaction: C) => Promise<void>) => PromiseLike<unknown>;

export interface SqlConsumerOptions<C> extends ConsumerOptions<C> {
  /** Returns what the message changes, and its sequence. */
  entity?: ((message: BrokerMessage) => readonly [entity: Key, sequence: Integer]) | undefined;
}

interface SqlJob extends Job {
  order?: { entity: Buffer; sequence: bigint };
}

/** Commits each message's key together with the changes of `handler(transaction, message)`. */
export class SqlConsumer<C = SqlClient> extends Consumer<C> {
  readonly #inbox: SqlInbox;
  readonly #tables: InboxTables;
  readonly #transact: Transact<C>;
  readonly #entity: SqlConsumerOptions<C>["entity"];

  /** `db` is a node-postgres pool, or a function that runs a transaction of another library. */
  constructor(inbox: SqlInbox, db: SqlPool | Transact<C>, options: SqlConsumerOptions<C>) {
    if (!(inbox instanceof SqlInbox)) throw invalid("inbox must be a SqlInbox");
    super(inbox.tables.consumer, options, ["entity"]);
    optional("entity", options.entity, checkFunction);
    this.#inbox = inbox;
    this.#tables = inbox.tables;
    this.#transact = toTransact(db);
    this.#entity = options.entity;
  }

  /** @internal */
  protected override extend(job: Job): SqlJob {
    if (!this.#entity) return job;
    const [name, sequence] = this.#entity(job.message);
    return { ...job, order: { entity: toName("entity", name), sequence: checkUint64("the sequence", sequence) } };
  }

  /** @internal */
  protected async apply(job: SqlJob): Promise<Verdict> {
    try {
      return await this.#inTransaction((client, transaction) => this.#once(job, client, transaction));
    } catch (error) {
      if (!job.started && (error instanceof InvalidArgumentError || error instanceof AuthError)) throw error;
      if (!job.started || error instanceof RetryLater) return ["waiting", error];
      if (isTransient(error) && ++job.history.transientErrors <= MAX_TRANSIENT_ERRORS) return ["waiting", error];
      const record = (client: SqlClient) => this.#recordFailure(job, client, error);
      return this.#inTransaction(record).catch((outage: unknown) => ["waiting", outage]);
    }
  }

  /** @internal */
  async readmitJob({ key, fingerprint }: Job): Promise<void> {
    const values = [this.#tables.rowId(key), Buffer.from(fingerprint)];
    await this.#inTransaction((client) => client.query(this.#tables.sql("readmit"), values));
  }

  /** @internal */
  async canReplay({ key }: Job, ageMs: number): Promise<boolean> {
    const { retentionMs, rowId, sql } = this.#tables;
    if (ageMs < retentionMs) return true;
    const values = [rowId(key), Math.floor(retentionMs / 2)]; // The row must not expire before the attempt.
    const [rows] = await this.#inTransaction((client) => queryRow(client, sql("count_retained"), values));
    return Number(rows) > 0;
  }

  /** @internal */
  override async clean(): Promise<boolean> {
    for (const table of TABLES) {
      const { rowCount } = await this.#inTransaction((client) => client.query(this.#tables.sql("cleanup", table)));
      if (rowCount === CLEANUP_BATCH) return true;
    }
    return false;
  }

  /** The caller commits after every verdict, because that waits for any synchronous replica. */
  async #once(job: SqlJob, client: SqlClient, transaction: C): Promise<Verdict> {
    const options = { fingerprint: job.fingerprint, ...job.order };
    try {
      await this.#inbox.once(transaction as SqlClient, job.key, () => this.runHandler(job, transaction), options);
    } catch (error) {
      if (job.started || !(error instanceof KvonceError)) throw error;
      if (error.code === "UNCERTAIN") await this.#pinEntity(job, client);
      if (error.needsDeadLetter) return ["dead_letter", error];
      if (error.action !== "ack") throw error;
      return error.code === "STALE" ? ["stale", error] : ["duplicate"];
    }
    if (job.history.failures > 0) await client.query(this.#tables.sql("delete_failures"), [this.#tables.rowId(job.key)]);
    return [job.started ? "applied" : "duplicate"];
  }

  async #recordFailure(job: SqlJob, client: SqlClient, cause: unknown): Promise<Verdict> {
    const { consumer, retentionMs, rowId, sql } = this.#tables;
    const id = rowId(job.key);
    let reason = headerValue(describe(cause));
    if (!job.gaveUp) {
      const [failures] = await queryRow(client, sql("lock_failures"), [id, consumer, job.key, retentionMs]);
      if (this.maxAttempts === 0 || Number(failures) + 1 < this.maxAttempts) {
        await client.query(sql("count_failure"), [Buffer.from(reason), id]);
        return ["failed", cause];
      }
      reason = `attempts exhausted (limit ${this.maxAttempts}): ${reason}`;
    }
    await client.query(sql("delete_failures"), [id]);
    const token = randomBytes(16);
    const claim = [id, consumer, job.key, Buffer.from(job.fingerprint), token, retentionMs];
    const [holder, state, fingerprint] = (await queryRow(client, sql("claim"), claim)) as [Buffer, string, Buffer];
    const isUndecided = token.equals(holder) || (state === "released" && fingerprint.equals(job.fingerprint));
    if (!isUndecided) return ["waiting", cause]; // The next attempt finds what has happened.
    await client.query(sql("reject"), [Buffer.from(reason), id]);
    await this.#pinEntity(job, client);
    const details = { code: "DEAD", outcome: "not_applied", action: "dead_letter", cause } as const;
    return ["dead_letter", new KvonceError(`the message was rejected: ${reason}`, details)];
  }

  /** Retains the entity's sequence for as long as the message can be replayed. */
  async #pinEntity({ order }: SqlJob, client: SqlClient): Promise<void> {
    if (!order) return;
    const { consumer, rowId, sql } = this.#tables;
    const values = [rowId(order.entity), consumer, order.entity, "", randomBytes(16), `${FOREVER_MS}`];
    await client.query(sql("advance"), values);
  }

  async #inTransaction<T>(work: (client: SqlClient, transaction: C) => Promise<T>): Promise<T> {
    let end = undefined as { result: T } | { error: unknown } | undefined;
    const commit = this.#transact(async (transaction) => {
      try {
        const client = toTransaction(transaction);
        survive(connectionOf(client));
        end = { result: await work(client, transaction) };
      } catch (error) {
        end = { error };
        throw error;
      }
    });
    await Promise.resolve(commit).catch((error: unknown) => {
      if (!end || "result" in end) end = { error }; // Otherwise this may be the error of the rollback.
    });
    if (!end) throw notTransact();
    if ("error" in end) throw end.error;
    return end.result;
  }
}

function toTransact<C>(db: SqlPool | Transact<C>): Transact<C> {
  if (typeof db === "function" && !("transaction" in db)) return db;
  if (typeof db !== "object" || !("totalCount" in db)) throw notTransact();
  survive(db);
  return async (work) => {
    const client = await db.connect();
    let isBroken = false;
    try {
      survive(client);
      await client.query("BEGIN");
      await work(client as C);
      // PostgreSQL reports no error if it rolls back instead, after a query that nobody awaited.
      const { command } = (await client.query("COMMIT")) as { command?: string };
      if (command === "ROLLBACK") throw new Error("the transaction was rolled back; await every query");
    } catch (error) {
      isBroken = isTransient(error); // The server may have become a standby.
      await client.query("ROLLBACK").catch(() => (isBroken = true));
      throw error;
    } finally {
      client.release(isBroken);
    }
  };
}

const survivors = new WeakSet<object>();

/** Without a listener, node-postgres ends the process when a connection is lost. */
function survive(connection: object): void {
  if (survivors.has(connection)) return;
  survivors.add(connection);
  (connection as Partial<SqlPool>).on?.("error", () => undefined);
}

function isTransient(error: unknown): boolean {
  const cause = error instanceof Error && !(error instanceof KvonceError) ? error.cause : undefined;
  return TRANSIENT.test(sqlState(error)) || TRANSIENT.test(sqlState(cause)) || LOST.test(messageOf(error));
}

function notTransact(): InvalidArgumentError {
  return invalid("pass a node-postgres Pool, or a function such as (work) => db.transaction(work)");
}
