// What the adapters of all database libraries share.

import { invalid } from "../core/errors.js";
import { DrizzleClient } from "./drizzle.js";
import type { SqlAdapter, SqlClient } from "./types.js";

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
