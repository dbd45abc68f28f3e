// What the transactions of a pool and of a library have in common.

import { HandlerError } from "../core/errors.js";
import type { SqlClient, SqlPool } from "./types.js";

export interface OpenTransaction<C> {
  /** What the library provides for the transaction. */
  transaction: C;
  client: SqlClient;
  /**
   * Makes the transaction's `run` fail unless it commits. Call it before any code of the application.
   * PostgreSQL responds to the COMMIT of an aborted transaction by rolling back, without an error.
   */
  requireCommit: () => Promise<void>;
  /** Withdraws that requirement, if the work has dealt with the end of its transaction. */
  waiveCommit: () => void;
}

export type Work<C, T> = (open: OpenTransaction<C>) => Promise<T>;

export interface Transactions<C> {
  /** Runs `work` in a new transaction, and commits it. With a pool, `signal` closes the connection. */
  run<T>(work: Work<C, T>, signal?: AbortSignal): Promise<T>;
}

export function rolledBack(): HandlerError {
  const text = "the transaction was rolled back; await every query, and do not ignore a database error";
  return new HandlerError(text, { code: "HANDLER_FAILED", outcome: "not_applied" });
}

const survivors = new WeakSet<object>();

/** Without a listener, node-postgres ends the process when a connection is lost. */
export function survive(connection: object): void {
  if (survivors.has(connection)) return;
  survivors.add(connection);
  (connection as Partial<SqlPool>).on?.("error", () => undefined);
}
