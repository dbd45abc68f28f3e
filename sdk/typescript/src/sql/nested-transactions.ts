// Rejects the writes of an `inTransaction` that a handler opens on its own root object, for the libraries
// whose statements the inbox does not see.

import { connectionOf, queryNumber, sqlState } from "./client.js";
import { clearOrigin, failAttempts, hasOrigin, isOutsideAttempt, type Origin, setOrigin } from "./stray-writes.js";
import type { SqlClient } from "./types.js";

const REMEDY =
  "use the function's transaction in place of another inTransaction, " +
  "or use a second root object for a write that must be separate";
const ABORTED_TRANSACTION = "25P02";
/** A transaction ID would not show a write, because SELECT FOR UPDATE and the confirmation also assign one. */
const COUNT_WRITTEN_TABLES = `SELECT count(*) FROM pg_locks l JOIN pg_class c ON c.oid = l.relation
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
    // The attempt can end during the query, if the handler does not await this transaction.
    if (couldRepeat() && (await hasWritten(client)) && couldRepeat()) throw failAttempts(origin);
    return result;
  } finally {
    clearOrigin(transaction); // With Drizzle, it is a connection that serves other transactions too.
  }
}

async function hasWritten(client: SqlClient): Promise<boolean> {
  try {
    return (await queryNumber(client, COUNT_WRITTEN_TABLES)) > 0;
  } catch (error) {
    if (sqlState(error) === ABORTED_TRANSACTION) return false; // The confirmation reports its rollback.
    throw error;
  }
}
