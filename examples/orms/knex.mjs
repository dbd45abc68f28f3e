// Applies a message once with Knex. See docs/sql/typescript.md.
import knex from "knex";
import { KvonceError, SqlInbox } from "kvonce";

export const db = knex({ client: "pg", connection: {} }); // reads the PG* environment variables
const inbox = new SqlInbox("postgres", "debits");
await inbox.createSchema(db); // or run knex.raw(inbox.schema()) in a migration

export async function receive(body) {
  const event = JSON.parse(body);
  async function debit(tx) {
    await tx("debits").insert({ payment: event.id, cents: event.cents });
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
