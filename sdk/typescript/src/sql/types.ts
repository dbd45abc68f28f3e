// What a caller can pass to the SQL inbox or outbox as a database or a transaction.

/** The part of a node-postgres client or pool that the inbox and outbox use. */
export interface SqlClient {
  query(text: string, values?: unknown[]): Promise<{ rows: object[]; rowCount: number | null }>;
}

interface ErrorEmitter {
  on(event: "error", listener: () => void): unknown;
  off(event: "error", listener: () => void): unknown;
}

/** The part of a node-postgres pool that a relay uses. */
export interface SqlPool extends SqlClient, ErrorEmitter {
  readonly ending?: boolean;
  connect(): Promise<SqlClient & ErrorEmitter & { release(destroy?: boolean): void }>;
}

/**
 * Connects the inbox and outbox to a library that they do not recognize. Pass it in place of the
 * library's object. `query` behaves like that of node-postgres: it takes `$1` parameters, or several
 * statements without parameters, returns `bytea` as a Buffer, and puts the SQLSTATE in an error's `code`.
 */
export interface SqlAdapter extends SqlClient {
  /** An object that is the same for all adapters of one transaction, or undefined outside a transaction. */
  readonly transaction: object | undefined;
  /** Whether the transaction has ended, so that its connection may already serve another one. */
  hasEnded(): boolean;
  /**
   * Runs before the function of `once`. If that function's changes are rolled back to the savepoint,
   * the inbox calls the result, which discards what the library remembers of them.
   */
  beforeHandler?(): () => void;
}

/** A Knex instance or a Drizzle database that uses node-postgres. */
export interface SqlBuilder {
  select: unknown;
  transaction: unknown;
}

/** What the `transaction` method of Knex or Drizzle passes to its callback. */
export interface SqlBuilderTransaction extends SqlBuilder {
  rollback: unknown;
}

/**
 * An open transaction: a node-postgres client, a SqlAdapter, or what Knex, Drizzle, TypeORM, Sequelize,
 * Kysely or Prisma provides for one. The properties of type `never` exclude pools and Prisma's client.
 */
export type SqlTransaction =
  | (SqlClient & { totalCount?: never })
  | SqlAdapter
  | SqlBuilderTransaction
  | { afterCommit: unknown }
  | { selectFrom: unknown; isTransaction: true }
  | { $queryRawUnsafe: unknown; $connect?: never };

/** A transaction, a node-postgres pool, or the root object of a supported library. */
export type SqlDatabase =
  | SqlTransaction
  | SqlClient
  | SqlBuilder
  | { getQueryInterface: unknown }
  | { selectFrom: unknown }
  | { $queryRawUnsafe: unknown };

/** Runs `work` in a new transaction, and resolves after its commit: `(work) => db.transaction(work)`. */
export type Transact<C> = (work: (transaction: C) => Promise<void>) => PromiseLike<unknown>;

/** A node-postgres pool, or the root object of a supported library. */
export type SqlRoot =
  | (SqlPool & { totalCount: number })
  | { transaction: unknown; rollback?: never }
  | { $transaction: unknown; $connect: unknown };

/**
 * What a root object provides for a transaction. The cases are node-postgres, Prisma, TypeORM, Kysely,
 * Sequelize, and Knex or Drizzle. TypeScript infers from the last overload of each method.
 */
export type TransactionOf<D> = D extends { totalCount: number; connect(callback: infer Callback): void }
  ? Callback extends (error: never, client: infer C, ...rest: never[]) => unknown
    ? NonNullable<C>
    : SqlClient
  : D extends { $transaction(work: (transaction: infer C) => never): unknown }
    ? C
    : D extends { createQueryRunner: unknown; manager: infer C }
      ? C
      : D extends { getRepository: unknown }
        ? D
        : D extends { selectFrom: unknown; transaction(): { execute(work: (transaction: infer C) => never): unknown } }
          ? C
          : D extends { getQueryInterface: unknown; transaction(): Promise<infer C> }
            ? C
            : D extends { transaction(work: (transaction: infer C) => never): unknown }
              ? C
              : never;
