// Compares inTransaction with each library's own transaction. TestInTransactionCost runs this file.
// Each transaction applies one message, which inserts one row.

import { randomUUID } from "node:crypto";

import { inTransaction, SqlInbox } from "kvonce";
import pg from "pg";
import { DataSource } from "typeorm";

const MESSAGES = 500;
const PAIRS = 9;

const pool = new pg.Pool();
const dataSource = await new DataSource({ type: "postgres" }).initialize();
const inbox = new SqlInbox("postgres", "benchmark");
await inbox.createSchema(pool);
await pool.query("CREATE TABLE debits (cents integer)");

function applyMessage(transaction) {
  return inbox.once(transaction, randomUUID(), async () => {
    await transaction.query("INSERT INTO debits VALUES ($1)", [1]);
  });
}

async function plainPoolTransaction(work) {
  const client = await pool.connect();
  await client.query("BEGIN");
  await work(client);
  await client.query("COMMIT");
  client.release();
}

/** Returns the messages per second. */
async function measure(transact) {
  const start = performance.now();
  for (let i = 0; i < MESSAGES; i++) await transact(applyMessage);
  return MESSAGES / ((performance.now() - start) / 1000);
}

/** The two take turns at going first, so that a drift of the machine favors neither. */
async function measurePair(own, confirmed, isOwnFirst) {
  const first = await measure(isOwnFirst ? own : confirmed);
  const second = await measure(isOwnFirst ? confirmed : own);
  return isOwnFirst ? second / first : first / second;
}

async function compare(name, own, db) {
  const confirmed = (work) => inTransaction(db, work);
  await measurePair(own, confirmed, true); // warms up
  const ratios = [];
  for (let pair = 0; pair < PAIRS; pair++) ratios.push(await measurePair(own, confirmed, pair % 2 === 0));
  const sorted = ratios.sort((a, b) => a - b).map((ratio) => ratio.toFixed(2));
  const median = sorted[Math.floor(PAIRS / 2)];
  console.log(`${name}: ${median} (${sorted[0]} to ${sorted.at(-1)}) of the rate with its own transaction`);
}

const typeormTransaction = (work) => dataSource.transaction(work);
await compare("node-postgres pool", plainPoolTransaction, pool);
await compare("TypeORM data source", typeormTransaction, dataSource);
await compare("TypeORM through a function", typeormTransaction, typeormTransaction);
await Promise.all([pool.end(), dataSource.destroy()]);
