// Puts a schema's name into the shared statements, as client/sqlinbox/sql/statements.sql describes.

import { Buffer } from "node:buffer";

import { invalid } from "../core/errors.js";
import { queryNumber } from "./client.js";
import type { SqlClient } from "./types.js";

const TABLE = /(?<!= '|\.)(\bkvonce_(in|out)box_[a-z]+\b|\{table\})/g;

export function checkSchema(schema: unknown): string | undefined {
  if (schema === undefined || (typeof schema === "string" && /^[\w-]{1,63}$/.test(schema))) return schema;
  throw invalid("schema must have 1 to 63 letters, digits, underscores or hyphens");
}

export function applyNames(text: string, defaultPrefix: string, prefix: string, schema: string | undefined): string {
  if (schema === undefined) return text.replaceAll(defaultPrefix, prefix);
  return text
    .replace(TABLE, "{own}.$1")
    .replaceAll(defaultPrefix, prefix)
    .replaceAll("{own}", `"${schema}"`) // This comes later, because the name can contain the default prefix.
    .replaceAll("current_schema()", `'${schema}'`);
}

/** Returns the start of a table's name for an error. */
export function qualify(prefix: string, schema: string | undefined): string {
  return schema === undefined ? prefix : `"${schema}".${prefix}`;
}

/** Completes a statement that looks for a consumer's or an outbox's rows. */
export function inSchema(statement: string, quotedSchema: string, name: string | Buffer): string {
  return statement.replaceAll("{hex_name}", Buffer.from(name).toString("hex")).split("{schema}").join(quotedSchema);
}

/** Returns the quoted names of the other schemas that have the tables. */
export async function otherSchemas(db: SqlClient, sql: (name: "other_schemas") => string): Promise<string[]> {
  return (await db.query(sql("other_schemas"))).rows.flatMap((row) => Object.values(row) as string[]);
}

/**
 * Keeps no locks in the open transaction, because those of all tenants could fill PostgreSQL's lock
 * table. It sends one query, so that the rollback cannot undo another query on the same client.
 */
export async function queryNumberAndUnlock(db: SqlClient, statement: string): Promise<number> {
  const results = await db.query(`SAVEPOINT kvonce_keys; ${statement}; ROLLBACK TO kvonce_keys; RELEASE kvonce_keys`);
  const row = [results].flat()[1]?.rows[0]; // A wrapper of node-postgres may lose the rows of several statements.
  return row ? Number(Object.values(row)[0]) : queryNumber(db, statement);
}
