// Runs transactions on a node-postgres pool.

import { errorFor } from "../core/errors.js";
import { onAbort, settleWithin } from "../core/timing.js";
import { queryRow } from "./client.js";
import { lend } from "./handler-client.js";
import { guardPool } from "./pool-guard.js";
import { type Origin, setOrigin } from "./stray-writes.js";
import { rolledBack, survive, type Transactions, type Work } from "./transactions.js";
import type { SqlClient, SqlPool } from "./types.js";

/** BEGIN waits for no lock, so this much silence means that the server has disappeared. */
const BEGIN_MS = 20_000;
/** ROLLBACK waits for any query that the handler has left running. Closing the connection does not. */
const ROLLBACK_MS = 1_000;
const STRAY_WRITE_REMEDY =
  "use the client that the function receives, and not the pool, or use a second pool for a write that must be separate";
/** The response to COMMIT shows a rollback, so every commit is confirmed at no cost. */
const ALWAYS_CONFIRMED = { requireCommit: () => Promise.resolve(), waiveCommit: () => undefined };

export function isPool(db: unknown): db is SqlPool {
  return typeof db === "object" && db !== null && "totalCount" in db;
}

export interface PoolOptions {
  /** Closes a connection after any error, so that a failed handler leaves no session lock behind. */
  closeAfterError?: boolean;
  /** Is called if a transaction fails after its work has sent COMMIT, which is deferred. */
  onUndoneCommit?: () => void;
}

export class PoolTransactions<C> implements Transactions<C> {
  readonly #origin: Origin;

  constructor(
    private readonly pool: SqlPool,
    private readonly options: PoolOptions = {},
  ) {
    this.#origin = { database: pool, remedy: STRAY_WRITE_REMEDY };
    survive(pool);
    guardPool(pool, this.#origin);
  }

  async run<T>(work: Work<C, T>, signal?: AbortSignal): Promise<T> {
    const progress = { hasDeferredCommit: false };
    const onDeferredCommit = () => (progress.hasDeferredCommit = true);
    const runWork = (lent: SqlClient) => {
      setOrigin(lent, this.#origin);
      return work({ transaction: lent as C, client: lent, ...ALWAYS_CONFIRMED });
    };
    try {
      return await withConnection(this.pool, this.options, signal, async (client) => {
        await begin(client);
        const result = await lend(client, onDeferredCommit, runWork);
        await commit(client);
        return result;
      });
    } catch (error) {
      if (progress.hasDeferredCommit) this.options.onUndoneCommit?.();
      throw error;
    }
  }
}

/** After an error, this rolls back, and closes the connection unless it is known to be usable. */
async function withConnection<T>(
  pool: SqlPool,
  { closeAfterError }: PoolOptions,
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
  } catch (error) {
    const isUsable = !closeAfterError && (await settleWithin(rollBack(client), ROLLBACK_MS));
    release(!isUsable);
    throw error;
  } finally {
    stopListening();
  }
}

/** Reports whether the connection is usable. One to a former primary would fail for as long as it is pooled. */
async function rollBack(client: SqlClient): Promise<boolean> {
  try {
    await client.query("ROLLBACK");
    const [readOnly] = await queryRow(client, "SHOW transaction_read_only");
    return readOnly === "off";
  } catch {
    return false;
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
