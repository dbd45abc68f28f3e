// The transactions of a SqlConsumer.

import { invalid, type InvalidArgumentError } from "../core/errors.js";
import { onAbort, settleWithin } from "../core/timing.js";
import { connectionOf, sqlState, toTransaction } from "../sql/client.js";
import { enclosingClients } from "../sql/overlap.js";
import { warnOfStrayWrite } from "../sql/stray-writes.js";
import type { SqlClient, SqlPool } from "../sql/types.js";
import { lend } from "./handler-client.js";
import type { Throttle } from "./log.js";

/** BEGIN waits for no lock, so this much silence means that the server has disappeared. */
const BEGIN_MS = 20_000;
const READ_ONLY = "25006";
const UNDONE_COMMIT =
  "an attempt failed after its handler sent COMMIT, which the consumer defers, so those changes were rolled back " +
  "too; a retry repeats any effect outside the database, so send such effects through the outbox";

/** Runs `work` in a new transaction, and resolves after its commit: `(work) => db.transaction(work)`. */
export type Transact<C> = (work: (transaction: C) => Promise<void>) => PromiseLike<unknown>;

type Work = (client: SqlClient) => Promise<void>;

export class Database<C> {
  /** An ORM does not notice if PostgreSQL responds to COMMIT by rolling back. */
  readonly confirmsCommits: boolean;
  readonly #transact: (work: Parameters<Transact<C>>[0], signal?: AbortSignal) => PromiseLike<unknown>;
  #hasWarned = false;

  constructor(
    db: SqlPool | Transact<C>,
    private readonly log: Throttle,
  ) {
    this.confirmsCommits = typeof db !== "function";
    if (typeof db === "function" && !("transaction" in db)) {
      this.#transact = (work) => db(work);
    } else if (typeof db === "object" && "totalCount" in db) {
      survive(db);
      warnOfWritesThrough(db);
      this.#transact = (work, signal) => this.#transactOnPool(db, (client) => work(client as C), signal);
    } else {
      throw notTransact();
    }
  }

  /** With a pool, `signal` closes the connection. */
  async transact<T>(work: (client: SqlClient, transaction: C) => Promise<T>, signal?: AbortSignal): Promise<T> {
    let end = undefined as { result: T } | { error: unknown } | undefined;
    const commit = this.#transact(async (transaction) => {
      let client: SqlClient | undefined;
      end = { error: new Error("the transaction ended early; the handler must not commit or roll back") };
      try {
        client = toTransaction(transaction);
        survive(connectionOf(client));
        end = { result: await work(client, transaction) };
      } catch (error) {
        end = { error };
        if (client && sqlState(error) === READ_ONLY) await disconnect(client);
        throw error;
      }
    }, signal);
    await Promise.resolve(commit).catch((error: unknown) => {
      // Keep an earlier error of the work, because this one may only be that of the rollback.
      if (!end || "result" in end) end = { error };
    });
    if (!end) throw notTransact();
    if ("error" in end) throw end.error;
    return end.result;
  }

  #transactOnPool(pool: SqlPool, work: Work, signal?: AbortSignal): Promise<void> {
    let hasDeferredCommit = false;
    return inPoolTransaction(pool, () => (hasDeferredCommit = true), work, signal).catch((error: unknown) => {
      if (hasDeferredCommit && !this.#hasWarned) {
        this.#hasWarned = true;
        this.log.write("warn", UNDONE_COMMIT);
      }
      throw error;
    });
  }
}

/** Our retries would keep a connection to a former primary in its pool forever, and ORMs cannot discard one. */
async function disconnect(client: SqlClient): Promise<void> {
  for (const statement of ["ROLLBACK", "SELECT pg_terminate_backend(pg_backend_pid())"]) {
    await client.query(statement).catch(() => undefined);
  }
}

const poolOf = new WeakMap<SqlClient, SqlPool>();

/** After an error, this closes the connection, on which the handler may still have a query. */
async function inPoolTransaction(pool: SqlPool, onDeferredCommit: () => void, work: Work, signal?: AbortSignal) {
  const client = await pool.connect();
  let isReleased = false;
  const release = (destroy: boolean): void => {
    if (!isReleased) client.release(destroy);
    isReleased = true;
  };
  survive(client);
  const stopListening = onAbort(signal, release.bind(null, true));
  try {
    if (!(await settleWithin(client.query("BEGIN"), BEGIN_MS))) {
      throw new Error(`the database has not responded for ${BEGIN_MS / 1000} s`);
    }
    await lend(client, onDeferredCommit, (lent) => {
      poolOf.set(lent, pool);
      survivors.add(lent);
      return work(lent);
    });
    // PostgreSQL reports no error if it rolls back instead, after a query that nobody awaited.
    const { command } = (await client.query("COMMIT")) as { command?: string };
    if (command === "ROLLBACK") throw new Error("the transaction was rolled back; await every query");
    release(false);
  } finally {
    stopListening();
    release(true);
  }
}

const watchedPools = new WeakSet<SqlPool>();

function warnOfWritesThrough(pool: SqlPool): void {
  if (watchedPools.has(pool)) return;
  watchedPools.add(pool);
  const query = pool.query.bind(pool) as (...args: unknown[]) => ReturnType<SqlClient["query"]>;
  pool.query = (statement: string | { text?: string } | undefined, ...rest: unknown[]) => {
    if (enclosingClients().some((client) => poolOf.get(client) === pool)) {
      const text = typeof statement === "string" ? statement : (statement?.text ?? "");
      warnOfStrayWrite(pool, text, "use the client that the handler receives, and not the pool");
    }
    return query(statement, ...rest);
  };
}

const survivors = new WeakSet<object>();

/** Without a listener, node-postgres ends the process when a connection is lost. */
function survive(connection: object): void {
  if (survivors.has(connection)) return;
  survivors.add(connection);
  (connection as Partial<SqlPool>).on?.("error", () => undefined);
}

function notTransact(): InvalidArgumentError {
  return invalid("pass a node-postgres Pool, or a function such as (work) => db.transaction(work)");
}
