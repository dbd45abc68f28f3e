// Tests of the rows that an operator or a raised retention changes. TestSQLInbox in sdk/conformance starts it.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { GiveUp, SqlConsumer, SqlInbox } from "kvonce";
import pg from "pg";

const DAY_MS = 86_400_000;
const pool = new pg.Pool();
after(() => pool.end());
const logger = { info() {}, warn() {}, error() {} };
let prefixes = 0;

async function setUp() {
  const tablePrefix = `rows${process.pid}_${prefixes++}`;
  const inbox = (days) => new SqlInbox("postgres", "payments", { tablePrefix, retentionMs: days && days * DAY_MS });
  await inbox().createSchema(pool);
  const query = (text) => pool.query(text.replaceAll("$_", `${tablePrefix}_`));
  const consumer = (handler = () => undefined, options = {}) =>
    new SqlConsumer(inbox(), pool, { key: () => "a", handler, logger, ...options });
  return { inbox, query, consumer };
}

test("a discarded message stays rejected, and its correction is applied", async () => {
  const { query, consumer } = await setUp();
  const giveUp = () => Promise.reject(new GiveUp("wrong amount"));
  const discard = () => query("UPDATE $_messages SET state = 'discarded', expires_at = 4000000000000 WHERE state = 'dead'");
  await consumer(giveUp).attempt({ body: "wrong" });
  await discard();
  await consumer().readmit({ body: "wrong" });
  assert.equal((await consumer().attempt({ body: "wrong" })).code, "DEAD");
  assert.equal((await consumer(giveUp).attempt({ body: "also wrong" })).code, "DEAD");
  assert.equal((await consumer().attempt({ body: "also wrong" })).code, "DEAD");
  await discard();
  assert.equal((await consumer().attempt({ body: "right" })).status, "applied");
  assert.equal((await consumer().attempt({ body: "right" })).status, "duplicate");
  assert.equal((await consumer().attempt({ body: "wrong" })).code, "CONFLICT");
});

test("stored keys and entities follow a raised retention", async () => {
  const { inbox, query, consumer } = await setUp();
  await consumer(undefined, { entity: () => ["e", 1] }).attempt({ body: "" });
  await inbox(35).cleanup(pool);
  const deletedAfter = async (days) => {
    for (const table of ["messages", "entities"]) {
      await query(`UPDATE $_${table} SET expires_at = expires_at - ${days * DAY_MS}`);
    }
    return inbox().cleanup(pool); // It knows no retention, so it must not cancel the raise.
  };
  const deleted = [];
  for (const days of [34, 2, 33, 2]) deleted.push(await deletedAfter(days));
  assert.deepEqual(deleted, [0, 1, 0, 1]);
});

test("once rejects a key or an entity that other messages would share", async () => {
  const { inbox } = await setUp();
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    const expected = { needsDeadLetter: true, message: /missing field/ };
    await assert.rejects(inbox().once(client, "undefined", assert.fail), expected);
    await assert.rejects(inbox().once(client, "a", assert.fail, { entity: "null", sequence: 1 }), expected);
  } finally {
    client.release(true);
  }
});
