// Opens a transaction with any supported library, and returns once its commit is confirmed.

import { invalid } from "../core/errors.js";
import { checkFunction } from "../core/validate.js";
import { rootKind, toClient } from "./client.js";
import { isTransact, LibraryTransactions } from "./library-transactions.js";
import { rejectNestedWrites } from "./nested-transactions.js";
import { LimitedTransactions } from "./pool-slots.js";
import { isPool, PoolTransactions } from "./pool-transactions.js";
import type { Transactions } from "./transactions.js";
import type { SqlRoot, Transact, TransactionOf } from "./types.js";

/** The methods with which the libraries run a transaction. */
interface Root {
  $transaction?: Transact<unknown>;
  transaction?: Transact<unknown>;
}

interface KyselyRoot {
  transaction(): { execute: Transact<unknown> };
}

/**
 * Runs `fn` in a new transaction, and returns its result once PostgreSQL has confirmed the commit. An
 * error of `fn` rolls back. It never retries.
 *
 * `db` is a node-postgres pool, or the root object of Knex, Drizzle, Kysely, Prisma, Sequelize or TypeORM.
 * With a root object, the confirmation costs two queries. The first precedes `fn`, so
 * SET TRANSACTION fails there.
 *
 * Concurrent calls leave one connection of the pool free, except with Kysely and Prisma.
 */
export function inTransaction<D extends SqlRoot, T>(
  db: D,
  fn: (transaction: TransactionOf<D>) => T | PromiseLike<T>,
): Promise<T>;
/**
 * The same, with a function that begins the transaction, for example to choose its isolation level. The
 * function is called again to confirm the commit, and after any wait for a busy pool. With Drizzle, it
 * hides the pool, so the calls can take its last connection.
 */
// eslint-disable-next-line @typescript-eslint/no-explicit-any -- C cannot be inferred from a function's body
export function inTransaction<T, C = any>(transact: Transact<C>, fn: (transaction: C) => T | PromiseLike<T>): Promise<T>;
export async function inTransaction(db: object, fn: (transaction: unknown) => unknown): Promise<unknown> {
  checkFunction("fn", fn);
  const transactions = new LimitedTransactions(transactionsOf(db), db);
  return transactions.run(async ({ transaction, client, requireCommit }) => {
    await requireCommit();
    return rejectNestedWrites(db, client, () => fn(transaction));
  });
}

function transactionsOf(db: unknown): Transactions<unknown> {
  if (isPool(db)) return new PoolTransactions(db);
  if (isTransact(db)) return new LibraryTransactions(db);
  const client = toClient(db);
  const transact = rootKind(db, client) ? transactOf(db as Root) : undefined;
  if (transact) return new LibraryTransactions(transact, client);
  throw invalid(
    "inTransaction begins a transaction of its own; pass a node-postgres Pool, a library's root object " +
      "outside any transaction, or a function such as (work) => db.transaction(work)",
  );
}

function transactOf(db: Root): Transact<unknown> | undefined {
  if ("$queryRaw" in db) return db.$transaction?.bind(db);
  if ("selectFrom" in db) return (work) => (db as unknown as KyselyRoot).transaction().execute(work);
  return db.transaction?.bind(db);
}
