// Creates and checks the tables of the SQL inbox and outbox.

import { errorFor, invalid, InvalidArgumentError, messageOf } from "../core/errors.js";
import { queryNumber, sqlState } from "./client.js";
import type { SqlClient } from "./types.js";

type Check = "exists" | "found" | "dialect" | "version" | "insert" | "update" | "delete" | "engine";
type Statements = (name: "schema" | "found_elsewhere" | "has_citus" | "local_to_worker" | `check_${Check}`) => string;

const SCHEMA_VERSION = 1;
const SLOW_MS = 30_000;

export function checkPrefix(dialect: unknown, tablePrefix: unknown): string {
  if (dialect !== "postgres" && dialect !== "postgresql") {
    throw invalid('dialect must be "postgres" or "postgresql", because only PostgreSQL is supported');
  }
  if (typeof tablePrefix !== "string" || !/^[a-z_][a-z0-9_]{0,39}$/.test(tablePrefix)) {
    throw invalid("tablePrefix must be a lowercase SQL identifier of at most 40 characters");
  }
  return tablePrefix;
}

export async function createTables(db: SqlClient, sql: Statements): Promise<void> {
  // Even CREATE INDEX IF NOT EXISTS waits for running handlers, and blocks new ones meanwhile.
  if (await hasTables(db, sql)) return;
  if (await askCitus(db, sql, sql("local_to_worker"))) {
    throw misconfigured(
      "cannot create the tables on a Citus worker node, because the other nodes would not share them; " +
        "connect to the coordinator",
    );
  }
  const schemas = await foundElsewhere(db, sql);
  if (schemas) {
    const remedy = "unless you need separate tables, as for a tenant, name that schema with the option schema";
    process.emitWarning(`creating empty tables, although they exist in schema ${schemas}; ${remedy}`, "KvonceWarning");
  }
  // One query is one transaction. Without the lock, concurrent CREATE TABLE statements can fail.
  await db.query("SELECT pg_advisory_xact_lock(7742362191276172133);\n" + sql("schema"));
}

/** Reads the catalog first, because reading a missing table would abort the caller's transaction. */
async function hasTables(db: SqlClient, sql: Statements): Promise<boolean> {
  for (const [table] of sql("schema").matchAll(/(?<=CREATE TABLE IF NOT EXISTS (?:\S+\.)?)\w+/g)) {
    if (!(await queryNumber(db, sql("check_exists").replaceAll("{table}", table)))) return false;
  }
  return (await queryNumber(db, sql("check_version"))) > 0;
}

/** Returns the result of a statement that reads Citus's metadata, or false without Citus. */
export async function askCitus(db: SqlClient, sql: Statements, statement: string): Promise<boolean> {
  return (await queryNumber(db, sql("has_citus"))) > 0 && (await queryNumber(db, statement)) > 0;
}

export async function warnIfLocalToWorker(db: SqlClient, sql: Statements, prefix: string): Promise<void> {
  if (!(await askCitus(db, sql, sql("local_to_worker")))) return;
  process.emitWarning(
    `the ${prefix} tables are local to this Citus worker node, so programs that connect to other nodes ` +
      "can repeat messages or miss events; move the rows to the coordinator's tables, and connect there",
    "KvonceWarning",
  );
}

async function foundElsewhere(db: SqlClient, sql: Statements): Promise<string | undefined> {
  return (await db.query(sql("found_elsewhere"))).rows.flatMap((row) => Object.values(row) as string[])[0];
}

/** Runs first, because reading a missing table would abort the caller's transaction. */
async function checkNotElsewhere(db: SqlClient, sql: Statements, prefix: string): Promise<void> {
  const denied = `cannot read table ${prefix}_schema; grant access to its schema`;
  if (await explained(denied, queryNumber(db, sql("check_found")))) return;
  const schemas = await foundElsewhere(db, sql);
  if (!schemas) return;
  throw misconfigured(
    `table ${prefix}_schema is missing, but the tables exist in schema ${schemas}; name their schema with ` +
      "the option schema, or call createSchema only if you need separate, empty tables",
  );
}

export async function checkVersion(db: SqlClient, sql: Statements, prefix: string): Promise<void> {
  await explained("the database does not accept the postgres dialect", db.query(sql("check_dialect")));
  await checkNotElsewhere(db, sql, prefix);
  const unreadable = `cannot read table ${prefix}_schema; create the tables, and grant SELECT, or set the option schema`;
  const version = await explained(unreadable, queryNumber(db, sql("check_version")));
  if (version === 0) {
    throw misconfigured(
      `table ${prefix}_schema is empty, as after restoring a dump without data; ` +
        `call createSchema, or run INSERT INTO ${prefix}_schema (version) VALUES (${SCHEMA_VERSION})`,
    );
  }
  if (version !== SCHEMA_VERSION) {
    throw misconfigured(`the tables have schema version ${version}, but this client needs ${SCHEMA_VERSION}`);
  }
}

export async function checkTable(db: SqlClient, sql: Statements, table: string): Promise<void> {
  for (const probe of ["check_insert", "check_update", "check_delete"] as const) {
    const problem = `table ${table} must exist and allow SELECT, INSERT, UPDATE and DELETE`;
    await explained(problem, db.query(sql(probe).replaceAll("{table}", table)));
  }
  if (!(await queryNumber(db, sql("check_engine").replaceAll("{table}", table)))) {
    throw misconfigured(`table ${table} must be a logged table`);
  }
}

export async function warnIfSlow<T>(call: Promise<T>): Promise<T> {
  const text =
    `an inbox or outbox call has taken ${SLOW_MS / 1000} s; it may be waiting for a lock or a replica, or for a ` +
    "full pool; a handler avoids a second connection by querying only its transaction";
  const timer = globalThis.setTimeout(() => {
    process.emitWarning(text, "KvonceWarning");
  }, SLOW_MS);
  try {
    return await call;
  } finally {
    clearTimeout(timer);
  }
}

/** Converts the driver's error if the configuration caused it, and not an outage or a lock. */
export async function explained<T>(problem: string, query: Promise<T>): Promise<T> {
  try {
    return await query;
  } catch (cause) {
    const text = `${problem}: ${messageOf(cause)}`;
    if (sqlState(cause) === "42501") throw errorFor(text, { code: "NOT_ALLOWED", outcome: "not_applied", cause });
    throw /^(42...|3F000)$/.test(sqlState(cause)) ? misconfigured(text, cause) : cause;
  }
}

export function misconfigured(message: string, cause?: unknown): InvalidArgumentError {
  return new InvalidArgumentError(message, { code: "INVALID_OPTION", outcome: "not_applied", cause });
}
