// Handles conflicts and stale messages. debits.mjs is the first sample of docs/sql/typescript.md.
import { inTransaction, KvonceError } from "kvonce";
import { debit, inbox, pool } from "./debits.mjs";

export async function receive(body) {
  const event = JSON.parse(body);
  let rejection;
  const result = await inTransaction(pool, (client) =>
    inbox.once(client, event.id, () => debit(client, event), { body }).catch((error) => {
      if (!(error instanceof KvonceError)) throw error;
      if (error.needsDeadLetter) rejection = error;
      else if (error.action !== "ack") throw error;
      return null; // for example, a stale message
    }),
  );
  if (rejection) throw rejection; // Dead-letter the message.
  return result; // Acknowledge the message only now.
}
