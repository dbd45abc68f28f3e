// Makes stored rows follow a raise of their consumer's retention. See the statement "add_retention".

import { Buffer } from "node:buffer";

import type { InboxTables } from "./inbox-tables.js";
import type { SqlClient } from "./types.js";

/** How many retentions a table's rows last. Failure counts prevent no duplicate, so they need no extension. */
const RETENTIONS: Partial<Record<string, number>> = { messages: 1, entities: 2 };

/** A consumer whose older rows were written with a shorter retention. */
export interface RetentionRaise {
  consumer: unknown;
  retentionMs: number;
  raisedAt: number;
  extensionMs: number;
}

/** One table's rows that expire between two times. */
export interface ExpiredRows {
  table: string;
  first: number;
  last: number;
}

/** Records this consumer's retention, and returns the raises of all consumers. */
export async function updateRaises(db: SqlClient, tables: InboxTables): Promise<RetentionRaise[]> {
  if (tables.knowsRetention) await recordRetention(db, tables);
  const { rows } = await db.query(tables.sql("find_raises"), []);
  return rows.map((row) => toRaise(Object.values(row)));
}

async function recordRetention(db: SqlClient, tables: InboxTables): Promise<void> {
  const id = tables.rowId(Buffer.alloc(0));
  const retention = String(tables.retentionMs);
  await db.query(tables.sql("add_retention").replaceAll("{retention}", retention), [id, tables.consumer]);
  await db.query(tables.sql("set_retention").replaceAll("{retention}", retention), [id]);
}

function toRaise([consumer, retentionMs, raisedAt, extensionMs]: unknown[]): RetentionRaise {
  return { consumer, retentionMs: Number(retentionMs), raisedAt: Number(raisedAt), extensionMs: Number(extensionMs) };
}

/** Gives the expired rows of a raise's consumer the time that they lack. */
export async function extendExpired(
  db: SqlClient,
  tables: InboxTables,
  raise: RetentionRaise,
  expired: ExpiredRows,
): Promise<void> {
  const retentions = RETENTIONS[expired.table];
  if (retentions === undefined) return;
  const token = Buffer.from(String(raise.retentionMs).padStart(16, "0"));
  const last = Math.min(expired.last, raise.raisedAt + retentions * raise.retentionMs - 1);
  const values = [retentions * raise.extensionMs, token, expired.first, last, raise.consumer, token];
  await db.query(tables.sql("extend_expired", expired.table), values);
}
