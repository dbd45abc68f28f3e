// Finds the client behind what the caller passes to the SQL inbox or outbox.

import { errorFor, invalid } from "../core/errors.js";
import { typeName } from "../core/validate.js";
import { AdaptedClient, adapterOf, connectionOf, property, unsupported } from "./adapter.js";
import { type Drizzle, DrizzleClient } from "./drizzle.js";
import { fromKysely } from "./kysely.js";
import { fromPrisma } from "./prisma.js";
import { fromSequelize } from "./sequelize.js";
import { sqlState } from "./sqlstate.js";
import { fromTypeorm } from "./typeorm.js";
import type { SqlAdapter, SqlClient } from "./types.js";

export { connectionOf, sqlState };

interface Knex {
  isCompleted?: () => boolean;
  client: {
    driverName: string;
    acquireConnection(): Promise<SqlClient>;
    releaseConnection(connection: SqlClient): Promise<void>;
  };
}

/** A property that identifies each library. Some have a `query` method, which behaves differently. */
const UNSUPPORTED = Object.entries({
  unsafe: "postgres.js",
  escapeId: "mysql2 or another MySQL driver",
  pragma: "better-sqlite3",
  sequelize: "This Sequelize object",
});

/** `once` recognizes concurrent calls by their client, so each transaction must have only one. */
const knexClients = new WeakMap<Knex, SqlClient>();

export function toClient(db: unknown): SqlClient {
  if (db instanceof AdaptedClient) return db;
  const adapter = isAdapter(db) ? db : (fromPrisma(db) ?? fromKysely(db) ?? fromSequelize(db) ?? fromTypeorm(db));
  if (adapter) return new AdaptedClient(adapter);
  if (isKnex(db)) return fromKnex(db);
  const drizzle = drizzleDriver(db);
  if (drizzle === "NodePg") return new DrizzleClient(db as Drizzle);
  if (drizzle) throw unsupported(`Drizzle's ${drizzle} driver`);
  for (const [name, library] of UNSUPPORTED) if (property(db, name)) throw unsupported(library);
  if (typeof property(db, "query") === "function") return db as SqlClient;
  throw unsupported((property(db, "constructor", "name") as string | undefined) ?? typeName(db));
}

/** Rejects an object that could run each query on a different connection. */
export function toTransaction(db: unknown): SqlClient {
  const client = toClient(db);
  const kind = rootKind(db, client);
  if (kind) {
    throw invalid(`a ${kind} is not a transaction; pass the object that its transaction method provides`);
  }
  if ("totalCount" in connectionOf(client)) {
    throw invalid("a Pool is not a transaction; use pool.connect(), and query BEGIN");
  }
  return client;
}

/** Names a library's object, unless it is a transaction. */
export function rootKind(db: unknown, client: SqlClient): string | undefined {
  const adapter = adapterOf(client);
  if (adapter) return adapter.transaction ? undefined : "database object or global manager";
  if (client === db || property(db, "rollback")) return undefined;
  return isKnex(db) ? "Knex instance" : "Drizzle database";
}

export async function hasTransaction(db: SqlClient): Promise<boolean> {
  if ("totalCount" in connectionOf(db)) return false; // A pool would close a connection after the error.
  if (db instanceof AdaptedClient && !db.adapter.transaction) return false;
  try {
    await db.query("SAVEPOINT kvonce_probe; RELEASE kvonce_probe");
    return true;
  } catch (error) {
    if (sqlState(error) === "25P01") return false;
    throw error;
  }
}

export function explainNoTransaction(error: unknown): never {
  throw sqlState(error) === "25P01" ? invalid("the client is not in a transaction; begin one first") : error;
}

function isAdapter(db: unknown): db is SqlAdapter {
  return typeof property(db, "hasEnded") === "function" && typeof property(db, "query") === "function";
}

function isKnex(db: unknown): db is Knex {
  return typeof db === "function" && Boolean(property(db, "client", "acquireConnection"));
}

/** Avoids `raw`, whose results the application's `postProcessResponse` may change. */
function fromKnex(knex: Knex): SqlClient {
  if (knex.client.driverName !== "pg") throw unsupported(`Knex's ${knex.client.driverName} driver`);
  const client = knexClients.get(knex) ?? {
    async query(text, values) {
      const connection = await knex.client.acquireConnection();
      try {
        // The connection may already serve another transaction.
        if (knex.isCompleted?.()) throw Object.assign(new Error("the Knex transaction has ended"), { code: "25P01" });
        return await connection.query(text, values);
      } finally {
        await knex.client.releaseConnection(connection);
      }
    },
  };
  knexClients.set(knex, client);
  return client;
}

function drizzleDriver(db: unknown): string | undefined {
  const kind = property(db, "session", "constructor", Symbol.for("drizzle:entityKind"));
  return typeof kind === "string" ? kind.replace(/Session$/, "") : undefined;
}

/** Returns the columns of the statement's only row. */
export async function queryRow(db: SqlClient, statement: string, values: unknown[] = []): Promise<unknown[]> {
  const [row] = (await db.query(statement, values)).rows;
  if (row) return Object.values(row) as unknown[];
  throw errorFor("the row disappeared while it was locked; try again", { code: "UNAVAILABLE", outcome: "not_applied" });
}

export async function queryNumber(db: SqlClient, statement: string): Promise<number> {
  return Number((await queryRow(db, statement))[0]);
}
