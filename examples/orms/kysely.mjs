// Applies a message once with Kysely. See docs/sql/typescript.md.
import { Kysely, PostgresDialect } from "kysely";
import pg from "pg";
import { apply, setUp } from "./apply.mjs";

const pool = new pg.Pool({ connectionTimeoutMillis: 60_000 });
pool.on("error", console.error);
pool.on("connect", (client) => client.on("error", console.error));

export const db = new Kysely({ dialect: new PostgresDialect({ pool }) });
await setUp(db);

export const receive = (body) =>
  apply(db, body, async (tx, { id, cents }) => {
    await tx.insertInto("debits").values({ payment: id, cents }).execute();
  });
