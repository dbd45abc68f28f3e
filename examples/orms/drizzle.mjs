// Applies a message once with Drizzle. See docs/sql/typescript.md.
import { drizzle } from "drizzle-orm/node-postgres";
import { integer, pgTable, text } from "drizzle-orm/pg-core";
import { KvonceError, SqlInbox } from "kvonce";
import pg from "pg";

const pool = new pg.Pool({ connectionTimeoutMillis: 60_000 });
pool.on("error", console.error);
pool.on("connect", (client) => client.on("error", console.error));

export const db = drizzle(pool);
const debits = pgTable("debits", { payment: text(), cents: integer() });
const inbox = new SqlInbox("postgres", "debits");
await inbox.createSchema(db);

export async function receive(body) {
  const event = JSON.parse(body);
  async function debit(tx) {
    await tx.insert(debits).values({ payment: event.id, cents: event.cents });
  }

  let rejection;
  await db.transaction(async (tx) => {
    await inbox.once(tx, event.id, debit, { body }).catch((error) => {
      if (!(error instanceof KvonceError)) throw error;
      if (error.needsDeadLetter) rejection = error;
      else if (error.action !== "ack") throw error;
    });
  });
  if (rejection) throw rejection;
  // Acknowledge the message only now.
}
