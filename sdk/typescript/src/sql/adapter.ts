// The interface through which the SQL inbox and outbox use a database library.

import { invalid } from "../core/errors.js";
import type { SqlClient } from "./client.js";
import { DrizzleClient } from "./drizzle.js";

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

export class AdaptedClient implements SqlClient {
  constructor(readonly adapter: SqlAdapter) {}

  async query(text: string, values?: unknown[]): ReturnType<SqlClient["query"]> {
    if (this.adapter.hasEnded()) throw transactionEnded();
    return this.adapter.query(text, values);
  }
}

export function adapterOf(client: SqlClient): SqlAdapter | undefined {
  return client instanceof AdaptedClient ? client.adapter : undefined;
}

/** Returns an object that is the same for all calls in one transaction. */
export function connectionOf(client: SqlClient): object {
  return client instanceof DrizzleClient ? client.connection : (adapterOf(client)?.transaction ?? client);
}

/** Has the SQLSTATE with which PostgreSQL rejects a savepoint outside a transaction. */
export function transactionEnded(cause?: unknown): Error {
  return Object.assign(new Error("the transaction has ended", { cause }), { code: "25P01" });
}

export function unsupported(name: string): Error {
  return invalid(
    `${name} is not supported; use node-postgres (pg), directly or through Knex, Drizzle, TypeORM, Sequelize, ` +
      "Kysely or Prisma, or write a SqlAdapter",
  );
}

export function property(value: unknown, ...path: PropertyKey[]): unknown {
  return path.reduce((parent, name) => (parent as Record<PropertyKey, unknown> | null | undefined)?.[name], value);
}
