// Makes one attempt for each line of its input, which is the handler's statement.

import { createInterface } from "node:readline";

import knex from "knex";
import { SqlConsumer, SqlInbox } from "kvonce";
import pg from "pg";

import { timeouts } from "./timeouts.mjs";

const [name, port] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port, user: "postgres", database: "postgres", ...timeouts };
const db = name === "pg" ? new pg.Pool(connection) : knex({ client: "pg", connection, log: { warn: console.error } });
const inbox = new SqlInbox("postgres", name, { tablePrefix: `with_${name}` });
const consumer = new SqlConsumer(inbox, name === "pg" ? db : (work) => db.transaction(work), {
  key: (message) => message.json().slice(-8),
  handler: (transaction, message) => transaction[name === "pg" ? "query" : "raw"](message.json()),
  logger: { info: console.error, warn: console.error, error: console.error },
  maxAttempts: 999,
});
if (name === "pg") db.on("connect", (client) => client.on("error", console.error)); // for createSchema
for await (const line of createInterface({ input: process.stdin })) {
  if (line === "create") console.log(await inbox.createSchema(db).then(() => "applied", () => "waiting"));
  else console.log((await consumer.attempt({ body: JSON.stringify(line) })).status);
}
