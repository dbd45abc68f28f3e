// Applies a message once with Kysely. See docs/sql/typescript.md.
import { Kysely, PostgresDialect } from "kysely";
import pg from "pg";
import { apply, inbox } from "./apply.mjs";

const pool = new pg.Pool({ connectionTimeoutMillis: 60_000 });
pool.on("error", console.error);
pool.on("connect", (client) => client.on("error", console.error));

export const db = new Kysely({ dialect: new PostgresDialect({ pool }) });
await inbox.createSchema(db);

export const receive = (body) =>
  apply((work) => db.transaction().execute(work), body, async (tx, { id, cents }) => {
    await tx.insertInto("debits").values({ payment: id, cents }).execute();
  });
