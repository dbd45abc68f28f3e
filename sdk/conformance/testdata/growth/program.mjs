// Runs the commands that follow a port in its arguments, and prints each result or error.

import { SqlInbox } from "kvonce";
import pg from "pg";

const inbox = new SqlInbox("postgres", "payments");
const pool = new pg.Pool({ host: "127.0.0.1", port: process.argv[2], user: "postgres", database: "postgres" });

async function deliver() {
  const client = await pool.connect();
  try {
    for (let i = 0; i < 200; i++) {
      await client.query("BEGIN");
      const insert = async () => (await client.query("INSERT INTO ledger VALUES ($1)", [i])).rowCount;
      await inbox.once(client, `key-${i}`, insert, { entity: `entity-${i % 10}`, sequence: i + 1 });
      await client.query("COMMIT");
    }
  } finally {
    client.release();
  }
}

const commands = {
  create: () => inbox.createSchema(pool),
  check: () => inbox.check(pool),
  deliver,
  import: async () => (await inbox.importKeys(pool, Array.from({ length: 50 }, (_, i) => `typescript-${i}`))).imported,
  cleanup: () => inbox.cleanup(pool),
};
for (const command of process.argv.slice(3)) console.log((await commands[command]().catch(String)) ?? "ok");
await pool.end();
