// The transactions of a SqlConsumer.

import { sqlState } from "../sql/client.js";
import { isTransact, LibraryTransactions, notTransact } from "../sql/library-transactions.js";
import { LimitedTransactions } from "../sql/pool-slots.js";
import { isPool, PoolTransactions } from "../sql/pool-transactions.js";
import type { Transactions, Work } from "../sql/transactions.js";
import type { SqlClient, SqlPool, Transact } from "../sql/types.js";
import type { Throttle } from "./log.js";

const READ_ONLY = "25006";
const UNDONE_COMMIT =
  "an attempt failed after its handler sent COMMIT, which the consumer defers, so those changes were rolled back " +
  "too; a retry repeats any effect outside the database, so send such effects through the outbox";

export class Database<C> {
  readonly #transactions: Transactions<C>;
  #hasWarned = false;

  constructor(
    db: SqlPool | Transact<C>,
    private readonly log: Throttle,
  ) {
    this.#transactions = new LimitedTransactions(this.#transactionsOf(db), db);
  }

  /** With a pool, `signal` closes the connection. */
  transact<T>(work: Work<C, T>, signal?: AbortSignal): Promise<T> {
    return this.#transactions.run(async (open) => {
      try {
        return await work(open);
      } catch (error) {
        if (sqlState(error) === READ_ONLY) await disconnect(open.client);
        throw error;
      }
    }, signal);
  }

  #transactionsOf(db: SqlPool | Transact<C>): Transactions<C> {
    const poolOptions = { closeAfterError: true, onUndoneCommit: this.#warnOfUndoneCommit.bind(this) };
    if (isPool(db)) return new PoolTransactions(db, poolOptions);
    if (isTransact(db)) return new LibraryTransactions(db);
    throw notTransact();
  }

  #warnOfUndoneCommit(): void {
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    this.log.write("warn", UNDONE_COMMIT);
  }
}

/** Our retries would keep a connection to a former primary in its pool forever, and ORMs cannot discard one. */
async function disconnect(client: SqlClient): Promise<void> {
  for (const statement of ["ROLLBACK", "SELECT pg_terminate_backend(pg_backend_pid())"]) {
    await client.query(statement).catch(() => undefined);
  }
}
