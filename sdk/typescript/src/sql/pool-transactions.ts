// Runs transactions on a node-postgres pool, and keeps a handler's writes off that pool.

import { AsyncResource } from "node:async_hooks";

import { errorFor } from "../core/errors.js";
import { onAbort, settleWithin } from "../core/timing.js";
import { lend, type Query, refuse, textOf } from "./handler-client.js";
import { type Origin, rejectStrayWrite, setOrigin } from "./stray-writes.js";
import { rolledBack, survive, type Transactions, type Work } from "./transactions.js";
import type { SqlClient, SqlPool } from "./types.js";

/** BEGIN waits for no lock, so this much silence means that the server has disappeared. */
const BEGIN_MS = 20_000;
const STRAY_WRITE_REMEDY =
  "use the client that the function receives, and not the pool, or use a second pool for a write that must be separate";
/** The response to COMMIT shows a rollback, so every commit is confirmed at no cost. */
const ALWAYS_CONFIRMED = { requireCommit: () => Promise.resolve(), waiveCommit: () => undefined };

export function isPool(db: unknown): db is SqlPool {
  return typeof db === "object" && db !== null && "totalCount" in db;
}

export class PoolTransactions<C> implements Transactions<C> {
  readonly #origin: Origin;

  /** `onUndoneCommit` is called if a transaction fails after its work has sent COMMIT, which is deferred. */
  constructor(
    private readonly pool: SqlPool,
    private readonly onUndoneCommit?: () => void,
  ) {
    this.#origin = { database: pool, remedy: STRAY_WRITE_REMEDY };
    survive(pool);
    guardQueries(pool, this.#origin);
  }

  async run<T>(work: Work<C, T>, signal?: AbortSignal): Promise<T> {
    const progress = { hasDeferredCommit: false };
    const onDeferredCommit = () => (progress.hasDeferredCommit = true);
    const runWork = (lent: SqlClient) => {
      setOrigin(lent, this.#origin);
      return work({ transaction: lent as C, client: lent, ...ALWAYS_CONFIRMED });
    };
    try {
      return await withConnection(this.pool, signal, async (client) => {
        await begin(client);
        const result = await lend(client, onDeferredCommit, runWork);
        await commit(client);
        return result;
      });
    } catch (error) {
      if (progress.hasDeferredCommit) this.onUndoneCommit?.();
      throw error;
    }
  }
}

/** After an error, this closes the connection, on which the handler may still have a query. */
async function withConnection<T>(
  pool: SqlPool,
  signal: AbortSignal | undefined,
  use: (client: SqlClient) => Promise<T>,
): Promise<T> {
  const client = await pool.connect();
  let isReleased = false;
  const release = (destroy: boolean): void => {
    if (!isReleased) client.release(destroy);
    isReleased = true;
  };
  survive(client);
  const stopListening = onAbort(signal, release.bind(null, true));
  try {
    const result = await use(client);
    release(false);
    return result;
  } finally {
    stopListening();
    release(true);
  }
}

async function begin(client: SqlClient): Promise<void> {
  if (await settleWithin(client.query("BEGIN"), BEGIN_MS)) return;
  const text = `the database has not responded for ${BEGIN_MS / 1000} s`;
  throw errorFor(text, { code: "UNAVAILABLE", outcome: "not_applied" });
}

async function commit(client: SqlClient): Promise<void> {
  const { command } = (await client.query("COMMIT")) as { command?: string };
  if (command === "ROLLBACK") throw rolledBack();
}

const guardedPools = new WeakSet<SqlPool>();

function guardQueries(pool: SqlPool, origin: Origin): void {
  if (guardedPools.has(pool)) return;
  guardedPools.add(pool);
  const send = pool.query.bind(pool) as (...args: unknown[]) => ReturnType<SqlClient["query"]>;
  pool.query = (statement: Query, ...rest: unknown[]) => {
    try {
      rejectStrayWrite(origin, undefined, textOf(statement));
    } catch (error) {
      return refuse(error as Error, rest);
    }
    return send(statement, ...rest.map(keepContext));
  };
}

/**
 * A callback would run in the context of the code that opened the connection. If that was a handler,
 * another request's write would look like the handler's.
 */
function keepContext(argument: unknown): unknown {
  return typeof argument === "function" ? AsyncResource.bind(argument as () => unknown) : argument;
}
