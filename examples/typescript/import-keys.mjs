// Imports the keys of another deduplicator from a file. See docs/sql/typescript.md.
import { open } from "node:fs/promises";
import { SqlInbox } from "kvonce";
import pg from "pg";

const pool = new pg.Pool();
const inbox = new SqlInbox("postgres", "debits");
await inbox.createSchema(pool);
console.log(await inbox.importKeys(pool, readKeys("keys.txt"))); // one key per line, in UTF-8
await pool.end();

async function* readKeys(path) {
  for await (const line of (await open(path)).readLines()) {
    const key = line.replace(/^\uFEFF/, ""); // Spreadsheets write a byte order mark.
    if (key) yield key;
  }
}
