// Rejects the writes of an `inTransaction` that a handler opens on its own root object, for the libraries
// whose statements the inbox does not see.

import { connectionOf, sqlState } from "./client.js";
import { clearOrigin, failAttempts, hasOrigin, isOutsideAttempt, type Origin, setOrigin } from "./stray-writes.js";
import type { SqlClient } from "./types.js";

const REMEDY =
  "use the function's transaction in place of another inTransaction, " +
  "or use a second root object for a write that must be separate";
const ABORTED_TRANSACTION = "25P02";
/** A transaction ID would not show a write, because SELECT FOR UPDATE and the confirmation also assign one. */
const WRITTEN_TABLES = `SELECT c.relname::text AS name FROM pg_locks l JOIN pg_class c ON c.oid = l.relation
  WHERE l.pid = pg_backend_pid() AND l.mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
  AND c.relkind IN ('r', 'p', 'f') AND c.relpersistence <> 't'`;

/** Runs `work` in the client's transaction, and throws if it has written on behalf of a handler. */
export async function rejectNestedWrites<T>(database: object, client: SqlClient, work: () => T): Promise<Awaited<T>> {
  const transaction = connectionOf(client);
  if (hasOrigin(transaction)) return await work(); // Each of its statements is checked.

  const origin: Origin = { database, remedy: REMEDY };
  setOrigin(transaction, origin);
  try {
    const result = await work();
    // A transaction with a key of its own does not repeat.
    const couldRepeat = () => !origin.hasRunOnce && isOutsideAttempt(origin, transaction);
    const table = couldRepeat() ? await findWrittenTable(client) : undefined;
    // The attempt can end during the query, if the handler does not await this transaction.
    if (table !== undefined && couldRepeat()) throw failAttempts(origin, `to ${table}`);
    return result;
  } finally {
    clearOrigin(transaction); // With Drizzle, it is a connection that serves other transactions too.
  }
}

async function findWrittenTable(client: SqlClient): Promise<string | undefined> {
  try {
    const [table] = (await client.query(WRITTEN_TABLES)).rows as { name: string }[];
    return table?.name;
  } catch (error) {
    if (sqlState(error) === ABORTED_TRANSACTION) return undefined; // The confirmation reports its rollback.
    throw error;
  }
}
