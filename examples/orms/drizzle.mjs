// Applies a message once with Drizzle. See docs/sql/typescript.md.
//
// If you use the outbox with drizzle-kit push, create the outbox first, and export
// pgSequence("kvonce_outbox_events_id_seq") from your schema. Otherwise push fails when it tries to
// drop that sequence. The inbox's own statements do not appear in Drizzle's query log.
import { drizzle } from "drizzle-orm/node-postgres";
import { integer, pgTable, text } from "drizzle-orm/pg-core";
import pg from "pg";
import { apply, setUp } from "./apply.mjs";

const pool = new pg.Pool({ connectionTimeoutMillis: 60_000 });
pool.on("error", console.error);
pool.on("connect", (client) => client.on("error", console.error));

export const db = drizzle(pool);
const debits = pgTable("debits", { payment: text(), cents: integer() });
await setUp(db);

export const receive = (body) =>
  apply(db, body, async (tx, { id, cents }) => {
    await tx.insert(debits).values({ payment: id, cents });
  });
