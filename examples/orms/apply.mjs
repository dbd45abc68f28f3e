// The part that the examples for TypeORM, Sequelize, Kysely and Prisma share. See docs/sql/typescript.md.
import { KvonceError, SqlInbox } from "kvonce";

export const inbox = new SqlInbox("postgres", "debits");

export async function apply(inTransaction, body, handle) {
  const event = JSON.parse(body);
  let rejection;
  await inTransaction(async (tx) => {
    await inbox.once(tx, event.id, () => handle(tx, event), { body }).catch((error) => {
      if (!(error instanceof KvonceError)) throw error;
      if (error.needsDeadLetter) rejection = error;
      else if (error.action !== "ack") throw error;
    });
  });
  if (rejection) throw rejection;
  // Acknowledge the message only now.
}
