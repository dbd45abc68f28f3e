// Finds the node-postgres client behind what the caller passes to the SQL inbox or outbox.

import { errorFor, invalid } from "./errors.js";
import { type Drizzle, DrizzleClient } from "./sqldrizzle.js";
import { typeName } from "./validate.js";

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

/** A Knex instance or a Drizzle database that uses node-postgres. */
export interface SqlBuilder {
  select: unknown;
  transaction: unknown;
}

/** What the `transaction` method of Knex or Drizzle passes to its callback. */
export interface SqlBuilderTransaction extends SqlBuilder {
  rollback: unknown;
}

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
  $queryRaw: "Prisma",
  unsafe: "postgres.js",
  escapeId: "mysql2 or another MySQL driver",
  pragma: "better-sqlite3",
  selectFrom: "Kysely",
  getQueryInterface: "Sequelize",
  sequelize: "Sequelize",
  "@instanceof": "TypeORM",
});

/** `once` recognizes concurrent calls by their client, so each transaction must have only one. */
const knexClients = new WeakMap<Knex, SqlClient>();

export function toClient(db: unknown): SqlClient {
  if (isKnex(db)) return fromKnex(db);
  const drizzle = drizzleDriver(db);
  if (drizzle === "NodePg") return new DrizzleClient(db as Drizzle);
  if (drizzle) throw unsupported(`Drizzle's ${drizzle} driver`);
  for (const [name, library] of UNSUPPORTED) if (property(db, name)) throw unsupported(library);
  if (typeof property(db, "query") === "function") return db as SqlClient;
  throw unsupported((property(property(db, "constructor"), "name") as string | undefined) ?? typeName(db));
}

/** Rejects an object that could run each query on a different connection. */
export function toTransaction(db: unknown): SqlClient {
  const client = toClient(db);
  if (client !== db && !property(db, "rollback")) {
    const kind = isKnex(db) ? "Knex instance" : "Drizzle database";
    throw invalid(`a ${kind} is not a transaction; pass the object that its transaction method provides`);
  }
  if ("totalCount" in connectionOf(client)) {
    throw invalid("a Pool is not a transaction; use pool.connect(), and query BEGIN");
  }
  return client;
}

/** Returns an object that is the same for all calls in one transaction. */
export function connectionOf(client: SqlClient): SqlClient {
  return client instanceof DrizzleClient ? client.connection : client;
}

export async function hasTransaction(db: SqlClient): Promise<boolean> {
  if ("totalCount" in connectionOf(db)) return false; // A pool would close a connection after the error.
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

function isKnex(db: unknown): db is Knex {
  return typeof db === "function" && Boolean(property(property(db, "client"), "acquireConnection"));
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
  const kind = property(property(property(db, "session"), "constructor"), Symbol.for("drizzle:entityKind"));
  return typeof kind === "string" ? kind.replace(/Session$/, "") : undefined;
}

function property(value: unknown, name: PropertyKey): unknown {
  return (value as Record<PropertyKey, unknown> | null | undefined)?.[name];
}

function unsupported(name: string): Error {
  return invalid(`${name} is not supported; use node-postgres (pg), directly or through Knex or Drizzle`);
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

export function sqlState(error: unknown): string {
  return error instanceof Error && "code" in error ? String(error.code) : "";
}
