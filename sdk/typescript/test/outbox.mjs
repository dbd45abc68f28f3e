// Tests of the SQL outbox. TestSQLOutbox in sdk/conformance starts PostgreSQL and runs this file.
// KVONCE_TEST_EVENTS is the file of valid and invalid events that all languages share.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, beforeEach, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { attemptOf, GiveUp, SqlOutbox } from "kvonce";
import pg from "pg";

const pool = new pg.Pool({ options: "-c synchronous_commit=off" }); // Only the relay's read overrides this.
after(() => pool.end());

const outbox = new SqlOutbox("postgres", "événements", { tablePrefix: "ts" });
let warnings, sent;
process.emitWarning = (text) => (warnings += text);
beforeEach(async () => {
  [warnings, sent] = ["", []];
  await outbox.createSchema(pool);
  await pool.query("DELETE FROM ts_events; DELETE FROM ts_relays");
});

const column = async (text) => (await pool.query({ text, rowMode: "array" })).rows.flat();
const invalid = (text) => ({ name: "InvalidArgumentError", message: new RegExp(text) });
const record = async (event) => void sent.push(event);
const firstDeliveries = () => [...new Set(sent.map((event) => event.key))];
const untilStatus = (condition) => eventually(async () => condition(await outbox.status(pool)));
const drain = () => untilStatus(({ events }) => events === 0);

async function eventually(condition) {
  for (const deadline = Date.now() + 60_000; !(await condition()); await setTimeout(20)) {
    assert.ok(Date.now() < deadline, String(condition));
  }
}

async function transaction(work, end = "COMMIT") {
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    await work(client);
  } finally {
    await client.query(end);
    client.release();
  }
}

/** A key's first letter is its order key. */
async function add(...keys) {
  for (const key of keys) await transaction((client) => outbox.add(client, { key, topic: "t", orderKey: key[0] }));
}

async function withRelay(publish, work, options) {
  const stop = new AbortController();
  const relay = outbox.relay(pool, publish, { signal: stop.signal, ...options });
  try {
    await work();
  } finally {
    stop.abort();
    await relay;
  }
}

test("exactly the valid, committed events arrive unchanged", async () => {
  await transaction((client) => outbox.add(client, { key: "rolled back", topic: "t" }), "ROLLBACK");
  const expected = [];
  await transaction(async (client) => {
    for (const c of [...JSON.parse(readFileSync(process.env.KVONCE_TEST_EVENTS)), { key: "'\\ $1 $&", topic: "t" }]) {
      const body = Buffer.alloc(c.body_bytes ?? 0).map((_, i) => i);
      const event = { key: c.key, topic: c.topic, orderKey: c.order_key, headers: c.headers ?? {}, body };
      const kept = Object.entries(event.headers).filter(([name]) => !c.dropped?.includes(name));
      if (c.error) assert.throws(() => outbox.add(client, event), invalid(c.error), c.name);
      else await outbox.add(client, event).then(() => expected.push({ ...event, headers: Object.fromEntries(kept) }));
    }
  });
  await withRelay(record, drain, { concurrency: 1 });
  for (const event of sent) delete event.allHeaders;
  const byContent = (a, b) => JSON.stringify(a).localeCompare(JSON.stringify(b));
  assert.deepEqual(sent.sort(byContent), expected.sort(byContent));
});

test("add needs a transaction that no queued statement ends", async () => {
  const event = { key: "k", topic: "t" };
  assert.throws(() => outbox.add(pool, event), invalid("Pool"));
  const late = transaction((client) => Promise.all([client.query("ROLLBACK"), outbox.add(client, event)]));
  await assert.rejects(late, invalid("not in a transaction"));
  assert.deepEqual(await outbox.status(pool), { events: 0, failing: 0, oldestAgeMs: 0 });
});

test("a failing or hanging event blocks only its key", async () => {
  let repaired = false;
  async function publish(event) {
    if (event.key === "a1" && !repaired) throw new Error("refused \0");
    if (event.key === "b1") await eventually(() => repaired);
    sent.push(event);
  }
  await add("a1", "a2", "b1", "b2", "c1");
  await withRelay(publish, async () => {
    await untilStatus(({ failing }) => failing > 0);
    await add("a3", "b3", "c2");
    await untilStatus(({ events }) => events <= 6);
    assert.deepEqual(firstDeliveries(), ["c1", "c2"]);
    repaired = true;
    await drain();
  });
  const byOrderKey = firstDeliveries().sort((a, b) => a[0].localeCompare(b[0]));
  assert.equal(byOrderKey.join(), "a1,a2,a3,b1,b2,b3,c1,c2");
  assert.match(warnings, /failed to publish.*a1.*refused/);
  assert.deepEqual(await column("SELECT owner FROM ts_relays"), [""]);
});

test("unconfirmed events are kept and reported", async () => {
  let signal;
  const hang = (s) => new Promise(() => (signal ??= s));
  const publishers = [() => true, () => new Response("", { status: 500 }), () => Promise.reject(""), hang];
  publishers.push(() => ({ ok: false }), () => ({ statusCode: 503 }), () => Promise.reject(new Error("€")));
  const observable = { "@@observable": hang }; // as from NestJS's ClientProxy.send
  publishers.push(() => observable, () => [observable]);
  await pool.query("ALTER TABLE ts_events ADD CHECK (convert_to(last_error, 'LATIN1') IS NULL OR failures >= 0)");
  await add(..."012345678");
  await pool.query("UPDATE ts_events SET created_at = created_at - 60000");
  const allFail = () => untilStatus(({ events, failing }) => events === failing);
  await withRelay(({ key }, s) => publishers[key](s), allFail, { publishTimeoutMs: 50 });
  assert.deepEqual([(await outbox.status(pool)).events, signal.aborted], [9, true]);
  assert.match(warnings, /is behind/);
});

test("after the timeout, a publisher can give up, but cannot confirm", async () => {
  async function publish({ key }, signal) {
    await new Promise((resolve) => signal.addEventListener("abort", resolve));
    if (key === "a1") throw new GiveUp(`attempt ${attemptOf(signal).number}`);
  }
  await add("a1", "b1");
  const settled = () => untilStatus(({ events, failing }) => events === failing);
  await withRelay(publish, settled, { publishTimeoutMs: 50 });
  assert.deepEqual(await column("SELECT outbox FROM ts_events ORDER BY id"), ["événements/parked", "événements"]);
  assert.match(warnings, /parked an event.*stream or queue.*attempt 1/);
});

test("a publisher that resolves at once lets the event loop run", async () => {
  let pending = false;
  async function publish() {
    sent.push(pending);
    pending = true;
    globalThis.setImmediate(() => (pending = false));
  }
  await add("a1", "a2", "a3");
  await withRelay(publish, drain);
  assert.deepEqual(sent, [false, false, false]);
});

/** Makes the relay's timeouts expire 20 times sooner, until the returned function is called. */
function speedUpClock() {
  const now = performance.now.bind(performance);
  const start = now();
  let end = Infinity;
  performance.now = () => now() + 19 * (Math.min(now(), end) - start);
  return () => (end = now());
}

test("a relay that only fails is replaced", async () => {
  await add("a1");
  await withRelay(assert.fail, async () => {
    await eventually(async () => (await column("SELECT failing FROM ts_relays"))[0]).finally(speedUpClock());
    await withRelay(record, drain);
  });
  assert.deepEqual(firstDeliveries(), ["a1"]);
});

test("nothing is sent before the standby has it, and a hung connection is replaced", async () => {
  async function requireStandby(name) {
    await pool.query(`ALTER SYSTEM SET synchronous_standby_names = '${name}'`);
    await pool.query("SELECT pg_reload_conf()");
  }
  const waiting = async () => (await column("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'")).length;
  const write = "SET LOCAL synchronous_commit = on; CREATE TABLE probe (); DROP TABLE probe";
  let released = false;
  await withRelay(record, async () => {
    await requireStandby("absent");
    const probe = eventually(() => pool.query(write).then(() => released));
    try {
      await eventually(waiting); // The server applies the setting asynchronously.
      await add("a1");
      await eventually(async () => sent.length > 0 || (await waiting()) >= 3).finally(speedUpClock());
      assert.deepEqual(sent, []);
    } finally {
      released = true;
      await requireStandby("");
    }
    await Promise.all([probe, drain()]);
  });
  assert.match(warnings, /waiting for the database.*no response/);
});

test("a relay ends when a table is missing, or an argument is wrong", async () => {
  await add("a1");
  const dropTable = () => pool.query("DROP TABLE ts_events");
  await assert.rejects(outbox.relay(pool, dropTable), invalid("ts_events"));
  await assert.rejects(outbox.relay(new pg.Client(), record), invalid("Pool"));
  await assert.rejects(outbox.relay(pool, record, { pollIntervalMs: 0.05 }), invalid("pollIntervalMs"));
  await assert.rejects(outbox.relay(pool, record, { destination: "é".repeat(101) }), invalid("destination"));
});
