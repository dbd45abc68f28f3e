// The part that the examples for all libraries share. See docs/sql/typescript.md.
import { inTransaction, KvonceError, SqlInbox } from "kvonce";

const inbox = new SqlInbox("postgres", "debits");

export async function setUp(db) {
  await inbox.createSchema(db); // or put inbox.schema() in a migration
  setInterval(() => inbox.cleanup(db).catch(console.error), 60_000).unref();
}

export async function apply(db, body, handle) {
  const event = JSON.parse(body);
  let rejection;
  await inTransaction(db, async (tx) => {
    await inbox.once(tx, event.id, () => handle(tx, event), { body }).catch((error) => {
      if (!(error instanceof KvonceError)) throw error;
      if (error.needsDeadLetter) rejection = error;
      else if (error.action !== "ack") throw error;
    });
  });
  if (rejection) throw rejection;
  // Acknowledge the message only now.
}
