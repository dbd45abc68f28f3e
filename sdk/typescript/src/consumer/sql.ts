// The consumer whose handler runs in a transaction with the SQL inbox.

import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";

import { AuthError, invalid, InvalidArgumentError, isRetryLater, KvonceError, messageOf } from "../core/errors.js";
import { checkFunction, checkUint64, optional } from "../core/validate.js";
import { Cleanup } from "../sql/cleanup.js";
import { queryRow, sqlState } from "../sql/client.js";
import { canReclaim, SqlInbox } from "../sql/inbox.js";
import type { InboxTables } from "../sql/inbox-tables.js";
import { StrayWriteError } from "../sql/stray-writes.js";
import { misconfigured } from "../sql/tables.js";
import type { OpenTransaction } from "../sql/transactions.js";
import type { SqlClient, SqlPool, Transact } from "../sql/types.js";
import type { Integer } from "../store/txn.js";
import { Consumer, type ConsumerOptions, type Key, toName, type Verdict } from "./consumer.js";
import { Database } from "./database.js";
import type { Job } from "./job.js";
import { type BrokerMessage, describe, headerValue } from "./message.js";

/** Connections, deadlocks, serialization failures, resources, shutdowns, lock timeouts and standbys. */
const TRANSIENT = /^(08...|40...|53...|57P0.|55P03|25006|UNAVAILABLE)$/;
const ENDED = "the transaction ended before fn returned";
/** node-postgres reports a lost connection without a code, and TypeORM as the end of its transaction. */
const LOST = new RegExp(`Connection terminated|connection error and is not queryable|ECONNRESET|EPIPE|^${ENDED}`);
/** The pools of node-postgres, Knex and Prisma give their timeouts no code of their own. */
const POOL_TIMEOUT =
  /timeout exceeded when trying to connect|Timeout acquiring a connection|Unable to start a transaction/;
/** A wrong database, user or password. */
const LOGIN_REJECTED = /^(3D000|28...)$/;
/** The database accepted the key before each of these errors, so it is no outage if they continue. */
const MAX_TRANSIENT_ERRORS = 10;
/** On Citus, the key can be on another node than the handler's rows. These errors have no SQLSTATE of their own. */
const NODE_DOWN = new RegExp(
  String.raw`remote node \S+:\d+ failed(?!.*(not open|closed|terminating))` +
    "|establish any connections to the node|connection marked as essential",
);
const MAX_COMMITS = 3;
const FOREVER_MS = 2n ** 62n;

export interface SqlConsumerOptions<C> extends ConsumerOptions<C> {
  /** Returns what the message changes, and its sequence. */
  entity?: ((message: BrokerMessage) => readonly [entity: Key, sequence: Integer]) | undefined;
}

interface SqlJob extends Job {
  order?: { entity: Buffer; sequence: bigint };
}

/** Commits each message's key together with the changes of `handler(transaction, message)`. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any -- C cannot be inferred from a pool or a function
export class SqlConsumer<C = any> extends Consumer<C> {
  readonly #inbox: SqlInbox;
  readonly #tables: InboxTables;
  #cleanup: Cleanup | undefined;
  readonly #database: Database<C>;
  readonly #entity: SqlConsumerOptions<C>["entity"];
  #commits = 0;
  #applied = 0;

  /** `db` is a node-postgres pool, or a function that runs a transaction of another library. */
  constructor(inbox: SqlInbox, db: SqlPool | Transact<C>, options: SqlConsumerOptions<C>) {
    if (!(inbox instanceof SqlInbox)) throw invalid("inbox must be a SqlInbox");
    super(inbox.tables.consumer, options, ["entity"]);
    optional("entity", options.entity, checkFunction);
    this.#inbox = inbox;
    this.#tables = { ...inbox.tables, knowsRetention: true };
    this.#database = new Database(db, this.log);
    this.#entity = options.entity;
  }

  /** @internal */
  protected override extend(job: Job): SqlJob {
    if (!this.#entity) return job;
    const [name, sequence] = this.#entity(job.message);
    const entity = toName("entity", name, job.message);
    return { ...job, order: { entity, sequence: checkUint64("the sequence", sequence) } };
  }

  /** @internal */
  protected async apply(job: SqlJob, signal: AbortSignal | undefined): Promise<Verdict> {
    this.#requireNoCommits(); // A framework may catch the error, and continue with other messages.
    let verdict: Verdict;
    try {
      verdict = await this.#database.transact((open) => this.#once(job, open), signal);
    } catch (error) {
      if (!job.started && (error instanceof InvalidArgumentError || error instanceof AuthError)) throw error;
      if (!job.started || isRetryLater(error) || isNodeDown(error) || signal?.aborted) return ["waiting", error];
      const mayPass = isTransient(error) || (isPoolTimeout(error) && !job.gaveUp);
      if (mayPass && ++job.history.transientErrors <= MAX_TRANSIENT_ERRORS) return ["waiting", error];
      const record = ({ client }: OpenTransaction<C>) => this.#recordFailure(job, client, error);
      return this.#database.transact(record).catch((outage: unknown) => ["waiting", outage]);
    }
    this.#watchForCommits(job, verdict);
    return verdict;
  }

  /** @internal */
  async readmitJob({ key, fingerprint }: Job): Promise<void> {
    const values = [this.#tables.rowId(key), Buffer.from(fingerprint)];
    await this.#database.transact(({ client }) => client.query(this.#tables.sql("readmit"), values));
  }

  /** @internal */
  async canReplay({ key }: Job, ageMs: number): Promise<boolean> {
    const { retentionMs, rowId, sql } = this.#tables;
    if (ageMs < retentionMs) return true;
    const values = [rowId(key), Math.floor(retentionMs / 2)]; // The row must not expire before the attempt.
    const [rows] = await this.#database.transact(({ client }) => queryRow(client, sql("count_retained"), values));
    return Number(rows) > 0;
  }

  /** @internal */
  override async check(): Promise<void> {
    try {
      await this.#database.transact(({ transaction }) => this.#inbox.check(transaction as SqlClient));
    } catch (error) {
      if (!LOGIN_REJECTED.test(sqlState(error))) throw error;
      throw misconfigured(`cannot use the database: ${describe(error)}`, error);
    }
  }

  /** @internal */
  override async clean(): Promise<boolean> {
    const cleanup = this.#cleanup ?? new Cleanup(this.#tables);
    this.#cleanup = undefined; // After an error, the tables may have been distributed.
    await this.#database.transact(({ client }) => cleanup.deleteBatch(client));
    if (!cleanup.done) this.#cleanup = cleanup;
    return !cleanup.done;
  }

  /** The caller commits after every verdict, because that waits for any synchronous replica. */
  async #once(job: SqlJob, open: OpenTransaction<C>): Promise<Verdict> {
    const { client, transaction } = open;
    const options = { fingerprint: job.fingerprint, ...job.order };
    const run = async (): Promise<void> => {
      await open.requireCommit(); // A duplicate has nothing to lose, so it needs no confirmation.
      job.history.appliedBefore = this.#applied;
      return this.runHandler(job, transaction);
    };
    try {
      await this.#inbox.once(transaction as SqlClient, job.key, run, options);
    } catch (error) {
      if (messageOf(error).startsWith(ENDED)) {
        open.waiveCommit();
        if (await this.#markUncertain(job, client)) return ["waiting", error];
        throw new Error(`${ENDED}; either the connection was lost, or the handler rolled back`, { cause: error });
      }
      if (error instanceof StrayWriteError) job.gaveUp = false; // The handler is at fault, and not the message.
      if (job.started || !(error instanceof KvonceError)) throw error;
      if (error.code === "UNCERTAIN") await this.#pinEntity(job, client);
      if (error.needsDeadLetter) return ["dead_letter", error];
      if (error.action !== "ack") throw error;
      return error.code === "STALE" ? ["stale", error] : ["duplicate"];
    }
    if (job.history.failures > 0) await client.query(this.#tables.sql("delete_failures"), [this.#tables.rowId(job.key)]);
    return [job.started ? "applied" : "duplicate"];
  }

  /**
   * Reports whether the connection works although the handler has ended its transaction. Each of the
   * handler's later statements has then committed, so it must not run again.
   */
  async #markUncertain(job: Job, client: SqlClient): Promise<boolean> {
    try {
      await this.#claim(job, client);
      return true;
    } catch {
      return false;
    }
  }

  /** Makes a failed message's row pending, unless it has been decided. Reports whether it did. */
  async #claim(job: Job, client: SqlClient): Promise<boolean> {
    const { consumer, retentionMs, rowId, sql } = this.#tables;
    const id = rowId(job.key);
    const fingerprint = Buffer.from(job.fingerprint);
    const token = randomBytes(16);
    const row = await queryRow(client, sql("claim"), [id, consumer, job.key, fingerprint, token, retentionMs]);
    const [holder, state, stored] = row as [Buffer, string, Buffer];
    if (token.equals(holder)) return true;
    if (!canReclaim(state, stored, fingerprint)) return false;
    await client.query(sql("reclaim"), [fingerprint, token, retentionMs, id]);
    return true;
  }

  /** A handler that always commits would make the whole backlog uncertain. */
  #watchForCommits({ history }: Job, [status, error]: Verdict): void {
    if (status === "applied") [this.#commits, this.#applied] = [0, this.#applied + 1];
    // A framework delays retries, so those of scattered messages can arrive in a row.
    const isUncertain = error instanceof KvonceError && error.code === "UNCERTAIN";
    if (isUncertain && history.appliedBefore === this.#applied) this.#commits++;
    this.#requireNoCommits();
  }

  #requireNoCommits(): void {
    if (this.#commits >= MAX_COMMITS) {
      throw misconfigured(`the handler must not commit or roll back, but did so for ${this.#commits} messages in a row`);
    }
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
    const isUndecided = await this.#claim(job, client);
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
}

/** The depth is limited, because a chain of causes can have a cycle. */
function isNodeDown(error: unknown, depth = 10): boolean {
  if (!(error instanceof Error) || depth === 0) return false;
  const isFromServer = /^(08|XX)/.test(sqlState(error)); // Other errors can quote a message's data.
  return (isFromServer && NODE_DOWN.test(error.message)) || isNodeDown(error.cause, depth - 1);
}

function isPoolTimeout(error: unknown, depth = 10): boolean {
  if (!(error instanceof Error) || depth === 0) return false;
  if (error.name === "SequelizeConnectionAcquireTimeoutError" || POOL_TIMEOUT.test(error.message)) return true;
  return isPoolTimeout(error.cause, depth - 1);
}

function isTransient(error: unknown): boolean {
  const cause = error instanceof Error && !(error instanceof KvonceError) ? error.cause : undefined;
  return TRANSIENT.test(sqlState(error)) || TRANSIENT.test(sqlState(cause)) || LOST.test(messageOf(error));
}
