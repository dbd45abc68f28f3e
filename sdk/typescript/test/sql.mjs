// Tests of the SQL inbox against PostgreSQL, which PGHOST and PGUSER locate. TestSQLInbox in
// sdk/conformance starts it, and runs this file next to the code in the guide.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { PassThrough } from "node:stream";
import { after, beforeEach, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Declined, KvonceError, SqlInbox, SqlOutbox } from "kvonce";
import pg from "pg";

const pool = new pg.Pool();
after(() => pool.end());

const newInbox = (options, consumer = "payments") =>
  new SqlInbox("postgres", consumer, { tablePrefix: "ts", ...options });
const inbox = newInbox();
await Promise.all([1, 2, 3].map(() => inbox.createSchema(pool)));
await pool.query("CREATE TABLE ts_effects (n integer)");
beforeEach(() => pool.query("DELETE FROM ts_messages; DELETE FROM ts_entities; DELETE FROM ts_effects"));

const column = async (text) => (await pool.query({ text, rowMode: "array" })).rows.map(([value]) => value);
const effects = () => column("SELECT n FROM ts_effects ORDER BY n");
const effect = (n) => (client) => client.query("INSERT INTO ts_effects VALUES ($1)", [n]).then(() => n);
const deliver = (key, n, options, to = inbox) => transaction((client) => to.once(client, key, effect(n), options));
const failure = (name, code, rest) => ({ name, code, outcome: "not_applied", action: "retry", ...rest });
const invalid = (message = /./) => failure("InvalidArgumentError", "INVALID_ARGUMENT", { message });
const misconfigured = (message) => failure("InvalidArgumentError", "INVALID_OPTION", { message });
const stale = failure("KvonceError", "STALE", { action: "ack" });
const cannotDecline = failure("HandlerError", "HANDLER_FAILED", { message: /return an ordinary/ });

async function transaction(work) {
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    const result = await work(client);
    await client.query("COMMIT");
    return result;
  } finally {
    await client.query("ROLLBACK");
    client.release();
  }
}

test("duplicates get the stored result", async () => {
  for (const result of [{ at: new Date(0), n: 2n ** 64n }, "ignored"]) {
    const stored = await transaction((client) => inbox.once(client, "k", () => result));
    assert.deepEqual(stored, { at: "1970-01-01T00:00:00.000Z", n: 2n ** 64n });
  }
  assert.equal(await deliver("k", 1, {}, newInbox({}, "another consumer")), 1);
});

test("a serializer replaces JSON", async () => {
  const serializer = { encode: (set) => Uint8Array.from(set), decode: (bytes) => new Set(bytes) };
  for (const result of [new Set([255]), "ignored"]) {
    const stored = await transaction((client) => inbox.once(client, "k", () => result, { serializer }));
    assert.deepEqual(stored, new Set([255]));
  }
});

test("the error for a result that is not JSON says what to return", async () => {
  const circular = {};
  circular.request = { response: circular }; // as in the responses of Express and Axios
  for (const [response, reason] of [[new Response("ok"), "type Response"], [circular, "circular"]]) {
    const respond = (client) => effect(1)(client).then(() => response);
    const expected = { name: "TypeError", message: new RegExp(`return plain data.*${reason}`) };
    await transaction((client) => assert.rejects(inbox.once(client, "k", respond), expected));
  }
  assert.deepEqual([await deliver("k", 2), await effects()], [2, [2]]);
});

test("a result that cannot be read back is not applied", async () => {
  const serializer = { encode: String, decode: () => assert.fail("unknown format") };
  const unreadable = failure("KvonceError", "RESULT_NOT_JSON", { message: /unknown format/ });
  await transaction((client) => assert.rejects(inbox.once(client, "k", effect(1), { serializer }), unreadable));
  assert.deepEqual([await deliver("k", 2), await effects()], [2, [2]]);
  await assert.rejects(deliver("k", 3, { serializer }), { code: "RESULT_NOT_JSON", outcome: "applied", action: "ack" });
});

for (const [end, winner] of Object.entries({ COMMIT: 1, ROLLBACK: 2 })) {
  test(`a copy waits for the first one's ${end}`, { timeout: 60_000 }, async () => {
    const waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query ~ '^INSERT INTO ts_'";
    await transaction(async (client) => {
      await inbox.once(client, "k", effect(1));
      const copy = deliver("k", 2);
      while ((await column(waiting)).length === 0) await setTimeout(10);
      await client.query(end);
      assert.equal(await copy, winner);
    });
    assert.deepEqual(await effects(), [winner]);
  });
}

for (const [name, fail, expected] of [
  ["an error", () => Promise.reject(new RangeError()), RangeError],
  ["a failed query", (client) => client.query("SELECT * FROM missing"), { code: "42P01" }],
  ["an ignored failed query", (client) => client.query("SELECT * FROM missing").catch(() => 1), { code: "25P02" }],
  [
    "another call's error",
    () => Promise.reject(new KvonceError("", { code: "STALE", outcome: "not_applied", action: "ack" })),
    failure("HandlerError", "HANDLER_FAILED", { outcome: "unknown" }),
  ],
  ["a thrown Declined", () => Promise.reject(new Declined("card expired")), cannotDecline],
  ["a returned Declined", () => new Declined("card expired"), cannotDecline],
  ["a result that is not JSON", () => new Map(), TypeError],
  ["an unfinished result", () => [Promise.resolve()], TypeError],
  ["a large result", () => "x".repeat(1 << 20), failure("KvonceError", "RESULT_TOO_LARGE")],
]) {
  test(`${name} undoes only the key and its effect`, async () => {
    const options = { entity: "e", sequence: 1 };
    await transaction(async (client) => {
      await effect(1)(client);
      await assert.rejects(inbox.once(client, "k", (c) => effect(2)(c).then(() => fail(c)), options), expected);
      await effect(3)(client);
    });
    await deliver("k", 4, options);
    assert.deepEqual(await effects(), [1, 3, 4]);
  });
}

test("a failed rollback is reported, because the transaction may still commit", async () => {
  const failing = (error) =>
    transaction((client) => {
      const query = (text, values) =>
        text.startsWith("ROLLBACK TO") ? Promise.reject(new Error("Query read timeout")) : client.query(text, values);
      return inbox.once({ query }, "k", () => Promise.reject(error));
    });
  const cause = new RangeError();
  await assert.rejects(failing(cause), { code: "UNAVAILABLE", outcome: "unknown", message: /roll back/, cause });
  for (const code of ["40001", "40P01"]) await assert.rejects(failing(Object.assign(new Error(), { code })), { code });
});

test("an empty fingerprint is absent", async () => {
  await deliver("k", 1, { body: "a", fingerprint: "" });
  assert.equal(await deliver("k", 2, { body: "a" }), 1);
  await assert.rejects(deliver("k", 3, { body: "b", fingerprint: "" }), { code: "CONFLICT" });
});

test("calls on one client may nest, but not overlap", async () => {
  await transaction(async (client) => {
    const outer = inbox.once(client, "outer", async () => [
      await inbox.once(client, "inner", effect(1)),
      await inbox.once(client, "inner", effect(2)),
    ]);
    await assert.rejects(inbox.once(client, "other", effect(3)), invalid(/await it first/));
    assert.deepEqual(await outer, [1, 1]);
    await inbox.once(client, "other", effect(4));
  });
  assert.deepEqual(await effects(), [1, 4]);
});

test("a pool and a client outside a transaction are rejected", async () => {
  await assert.rejects(inbox.once(pool, "k", effect(1)), invalid(/Pool/));
  const client = new pg.Client();
  await client.connect();
  await assert.rejects(inbox.once(client, "k", effect(1)), invalid(/not in a transaction/)).finally(() => client.end());
  await deliver("k", 2);
  assert.deepEqual(await effects(), [2]);
});

test("a function that ends the transaction", async () => {
  const options = { entity: "e", sequence: 1 };
  const ending = (fn) => transaction((client) => inbox.once(client, "k", fn, options));
  const ended = failure("HandlerError", "HANDLER_FAILED", { outcome: "unknown" });
  await assert.rejects(ending((client) => client.query("ROLLBACK").then(() => 1)), ended);
  await assert.rejects(ending((client) => client.query("COMMIT; SELECT 1 / 0")), { code: "22012" });
  await assert.rejects(deliver("k", 2, options), failure("UncertainError", "UNCERTAIN", { outcome: "unknown" }));
  await pool.query("UPDATE ts_messages SET state = 'released'");
  await deliver("k", 3, options);
  assert.deepEqual(await effects(), [3]);
});

test("a rollback that takes earlier messages is reported", async () => {
  const cause = new RangeError();
  const rollBack = (client) => client.query("ROLLBACK").then(() => Promise.reject(cause));
  const ended = failure("HandlerError", "HANDLER_FAILED", { outcome: "unknown", message: /earlier/, cause });
  await transaction(async (client) => {
    await inbox.once(client, "earlier", effect(1));
    await assert.rejects(inbox.once(client, "k", rollBack), ended);
  });
  assert.deepEqual(await effects(), []);
});

test("the report of a rollback quotes the function's own error", async () => {
  const cause = new RangeError("out of stock");
  const rollBack = (client) => client.query("ROLLBACK").then(() => Promise.reject(cause));
  const delivery = transaction((client) => inbox.once(client, "k", rollBack));
  await assert.rejects(delivery, { code: "HANDLER_FAILED", message: /out of stock$/, cause });
});

test("a slow call emits a warning", async (t) => {
  const warnings = t.mock.method(process, "emitWarning", () => {});
  const timers = t.mock.method(globalThis, "setTimeout");
  const expire = () => timers.mock.calls.find((call) => call.arguments[1] === 30_000).arguments[0]();
  await transaction((client) => inbox.once(client, "k", expire));
  assert.match(warnings.mock.calls[0].arguments[0], /may be waiting for a lock/);
});

test("conflicts", async () => {
  await deliver("k", 1, { body: "a" });
  assert.equal(await deliver("k", 2, { body: "b", fingerprint: Uint8Array.of(97) }), 1);
  for (const options of [{ body: "b" }, {}]) {
    await assert.rejects(deliver("k", 3, options), failure("ConflictError", "CONFLICT", { action: "dead_letter" }));
  }
  assert.deepEqual(await effects(), [1]);
});

test("stale messages", async () => {
  for (const sequence of [9, 10, 2n ** 64n - 1n]) await deliver(`${sequence}`, 1, { entity: "e", sequence });
  for (const sequence of [2n ** 63n, 2n ** 63n, 2n ** 64n - 1n]) {
    const late = (client) => inbox.once(client, `late ${sequence}`, effect(2), { entity: "e", sequence });
    await transaction((client) => assert.rejects(late(client), stale));
  }
  assert.deepEqual(await column("SELECT COUNT(*) FROM ts_messages WHERE state = 'stale'"), ["2"]);
  assert.equal(await deliver("9", 3, { entity: "e", sequence: 9 }), 1);
  const firsts = await Promise.allSettled(["a", "b", "c"].map((key) => deliver(key, 4, { entity: "E", sequence: 0 })));
  assert.deepEqual(firsts.map(({ reason }) => reason?.code).sort(), ["STALE", "STALE", undefined]);
  assert.deepEqual(await effects(), [1, 1, 1, 4]);
});

test("rows that Go wrote", async () => {
  await deliver("k", 1);
  await pool.query("UPDATE ts_messages SET result = NULL");
  assert.equal(await deliver("k", 2), null);
  await pool.query("UPDATE ts_messages SET result = consumer");
  const notJson = failure("ResultUnavailableError", "RESULT_NOT_JSON", { outcome: "applied", action: "ack" });
  await assert.rejects(deliver("k", 2), notJson);
  await pool.query("UPDATE ts_messages SET state = 'dead'");
  await assert.rejects(deliver("k", 2), failure("KvonceError", "DEAD", { action: "dead_letter", message: /payments/ }));
  assert.deepEqual(await effects(), [1]);
});

test("awkward keys", async () => {
  const keys = ["a", "A", "a ", "a\0", "á", "a\u0301", ".", "$1'\\", Uint8Array.of(0xff), Uint8Array.of(0xfe)];
  keys.push("x".repeat(4096), "x".repeat(4095) + "y");
  for (const offset of [0, 100]) {
    for (const [n, key] of keys.entries()) {
      assert.equal(await deliver(key, n + offset, { entity: key, sequence: 1 }), n);
    }
  }
  const stored = await column("SELECT message_key FROM ts_messages ORDER BY 1");
  assert.deepEqual(stored, keys.map((key) => Buffer.from(key)).sort(Buffer.compare));
  assert.equal(await deliver("bc", 1, {}, newInbox({}, "a")), 1);
  assert.equal(await deliver("c", 2, {}, newInbox({}, "ab")), 2);
});

test("cleanup follows each row's retention", async () => {
  const brief = newInbox({ retentionMs: 1 });
  await deliver("kept", 1, { entity: "kept", sequence: 1 });
  await deliver("brief", 2, { entity: "brief", sequence: 1 }, brief);
  await pool.query(`INSERT INTO ts_messages
    SELECT int4send(n), '', '', '', CASE n WHEN 0 THEN 'pending' ELSE 'done' END, '', NULL, 0
    FROM generate_series(0, 1000) n`);
  await setTimeout(10);
  assert.deepEqual([await brief.cleanup(pool), await brief.cleanup(pool)], [1002, 0]);
  assert.deepEqual([await deliver("kept", 3), await deliver("brief", 3)], [1, 3]);
  const outlives = await column("SELECT MIN(e.expires_at - m.expires_at) FROM ts_entities e, ts_messages m");
  assert.ok(Number(outlives[0]) > 13 * 86_400_000);
});

test("the first call checks the configuration", async () => {
  for (const [damage, expected] of [
    ["DROP TABLE ts_schema", misconfigured(/cannot read table ts_schema/)],
    ["DELETE FROM ts_schema", misconfigured(/createSchema, or run INSERT INTO ts_schema \(version\) VALUES \(1\)/)],
    ["UPDATE ts_schema SET version = 2", misconfigured(/schema version 2/)],
    ["DROP TABLE ts_entities", misconfigured(/ts_entities must exist/)],
    ["ALTER TABLE ts_messages DROP CONSTRAINT ts_messages_pkey", misconfigured(/primary key/)],
    ["ALTER TABLE ts_messages SET UNLOGGED", misconfigured(/logged/)],
    ["CREATE ROLE ts; GRANT SELECT ON ts_schema, ts_messages TO ts; SET ROLE ts", failure("AuthError", "NOT_ALLOWED")],
  ]) {
    const damaged = (client) => client.query(damage).then(() => newInbox().once(client, "k", effect(1)));
    await assert.rejects(transaction(damaged), expected);
  }
});

test("createSchema does not wait for a running handler", async () => {
  const start = async (client) => {
    await client.query("SET LOCAL lock_timeout = 1");
    await newInbox().createSchema(client);
    return 1;
  };
  assert.equal(await transaction((client) => inbox.once(client, "k", () => transaction(start))), 1);
});

test("createSchema runs in a transaction, and ignores tables later on the search path", async () => {
  await deliver("k", 1);
  await transaction(async (client) => {
    await client.query("CREATE SCHEMA ts_tenant; SET LOCAL search_path = ts_tenant, public");
    await inbox.createSchema(client);
    assert.equal(await inbox.once(client, "k", () => 2), 2);
  });
});

test("postgresql is another name for the dialect", async () => {
  await deliver("k", 1);
  assert.equal(await deliver("k", 2, {}, new SqlInbox("postgresql", "payments", { tablePrefix: "ts" })), 1);
  assert.equal(new SqlOutbox("postgresql", "events").schema(), new SqlOutbox("postgres", "events").schema());
});

test("invalid arguments", async () => {
  assert.throws(() => new SqlInbox("mysql", "payments"), invalid());
  for (const options of [{ tablePrefix: "a;b" }, { retentionMs: 0 }, { retention: 1 }]) {
    assert.throws(() => newInbox(options), invalid());
  }
  for (const key of ["", "x".repeat(4097), 7]) await assert.rejects(deliver(key, 1), invalid());
  for (const options of [{ sequence: 0 }, { entity: "e" }, { entity: "e", sequence: -1 }, { leaseMs: 1 }]) {
    await assert.rejects(deliver("k", 1, options), invalid());
  }
  await assert.rejects(inbox.once(undefined, "k", effect(1)), invalid());
});

/** Creates the tables of the guide's samples for the duration of a test. */
async function createDebits(t, payments) {
  await pool.query(`CREATE TABLE payments (id text PRIMARY KEY);
    CREATE TABLE debits (id serial, payment text REFERENCES payments INITIALLY DEFERRED, cents integer)`);
  t.after(() => pool.query("DROP TABLE debits, payments"));
  await pool.query("INSERT INTO payments SELECT unnest($1::text[])", [payments]);
}

const firstSample = await import("./debits.mjs");
after(() => firstSample.pool.end());

test("the first sample", async (t) => {
  await createDebits(t, ["first-1"]);
  const receive = (id) => firstSample.receive({ id, cents: 250 });
  const results = await Promise.all([1, 2, 3, 4].map(() => receive("first-1")));
  assert.deepEqual(results, Array(4).fill({ debit: 1 }));

  // The foreign key is deferred, so it is the commit that fails.
  await assert.rejects(receive("first-2"), { code: "23503" });
  await pool.query("INSERT INTO payments VALUES ('first-2')");
  await receive("first-2");
  assert.deepEqual(await column("SELECT payment FROM debits ORDER BY id"), ["first-1", "first-2"]);
});

test("the samples report a commit that PostgreSQL turns into a rollback", async (t) => {
  await createDebits(t, ["lost"]);
  const { once } = SqlInbox.prototype;
  t.mock.method(SqlInbox.prototype, "once", async function (client, ...rest) {
    await once.call(this, client, ...rest);
    client.query("SELECT 1 / 0").catch(String);
  });
  const event = { id: "lost", cents: 250 };
  const recipe = await import("./conflicts.mjs");
  await assert.rejects(firstSample.receive(event), /was rolled back/);
  await assert.rejects(recipe.receive(JSON.stringify(event)), /was rolled back/);
});

test("the recipe", async (t) => {
  await createDebits(t, ["ts-1", "ts-3"]);
  const recipe = await import("./conflicts.mjs");
  const receive = (id, cents = 250) => recipe.receive(JSON.stringify({ id, cents }));

  const results = await Promise.all([1, 2, 3, 4].map(() => receive("ts-1")));
  assert.deepEqual(results, Array(4).fill({ debit: 1 }));
  await assert.rejects(receive("ts-1", 999), { code: "CONFLICT" });

  // The foreign key is deferred, so the commit fails after the function has used the second ID.
  await assert.rejects(receive("ts-2"), { code: "23503" });
  await pool.query("INSERT INTO payments VALUES ('ts-2')");
  assert.deepEqual(await receive("ts-2"), { debit: 3 });

  // An error that advises acknowledging is committed first, so that it waits for any standby.
  await pool.query("UPDATE kvonce_inbox_messages SET state = 'stale' WHERE message_key = 'ts-2'");
  const queries = t.mock.method(pg.Client.prototype, "query");
  assert.equal(await receive("ts-2"), null);
  assert.equal(queries.mock.calls.at(-1).arguments[0], "COMMIT");
  await assert.rejects(receive("ts-1", 999), { code: "CONFLICT" });
  assert.equal(queries.mock.calls.at(-1).arguments[0], "COMMIT");
  await pool.query("UPDATE kvonce_inbox_messages SET state = 'pending' WHERE message_key = 'ts-2'");
  await assert.rejects(receive("ts-2"), { code: "UNCERTAIN" });
  assert.equal(queries.mock.calls.at(-1).arguments[0], "COMMIT");
  queries.mock.restore();

  // The connection is lost while the commit waits for a lock.
  await transaction(async (client) => {
    await client.query("SELECT FROM payments FOR UPDATE");
    const rejected = assert.rejects(receive("ts-3"), { code: "57P01" });
    const cut = `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
      WHERE wait_event_type = 'Lock' AND query = 'COMMIT'`;
    while ((await column(cut)).length === 0) await setTimeout(10);
    await rejected;
  });
  await receive("ts-3");
  assert.deepEqual(await column("SELECT payment FROM debits ORDER BY id"), ["ts-1", "ts-2", "ts-3"]);
});

test("an import reports existing rows and leaves them unchanged", async (t) => {
  const states = ["dead", "pending", "released", "stale", "done"];
  for (const state of states) await deliver(state, 1);
  await pool.query("UPDATE ts_messages SET state = encode(message_key, 'escape'), expires_at = 1e15");
  const existing = () => column("SELECT m::text FROM ts_messages m WHERE fingerprint <> '' ORDER BY id");
  const before = await existing();
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  const rejected = states.slice(0, 3).map((key) => ({ key, reason: key === "dead" ? "dead" : "unfinished" }));
  assert.deepEqual(await inbox.importKeys(pool, new Set([...states, "new"])), { imported: 1, found: 2, rejected });
  assert.deepEqual([await existing(), mock.callCount()], [before, 1]);
});

test("an import extends the retention of a finished key", async () => {
  await deliver("k", 1);
  await pool.query("UPDATE ts_messages SET expires_at = 7");
  await inbox.importKeys(pool, ["k"]);
  assert.deepEqual([await inbox.cleanup(pool), await deliver("k", 2)], [0, 1]);
});

test("an import rejects a misread string but not its bytes, and warns of an empty input", async (t) => {
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  for (const key of [" a", "a\t", "a\xa0", "a\n", "a\rb", "a\0b", "\uFEFFa", "a\uFFFDb"]) {
    await assert.rejects(inbox.importKeys(pool, ["a b", key]), invalid(/^keys\[1\]: key (contains|starts).*as bytes/));
    assert.equal((await inbox.importKeys(pool, [Buffer.from(key)])).imported, 1);
  }
  await inbox.importKeys(pool, []);
  assert.equal(mock.calls.filter((call) => /has no keys/.test(call.arguments[0])).length, 1);
});

test("an import rejects a transaction, and what is not keys", async () => {
  await transaction((client) => assert.rejects(inbox.importKeys(client, ["k"]), invalid(/commits each batch/)));
  for (const keys of ["abc", Buffer.from("abc"), 7, undefined, [7], [{ id: "row" }], [""], new PassThrough()]) {
    await assert.rejects(inbox.importKeys(pool, keys), invalid(/^keys/));
  }
  await assert.rejects(inbox.importKeys(pool, ["k"], { result: "x".repeat(1 << 20) }), invalid(/^result/));
});

test("an import retries a deadlock, and logs its progress", async (t) => {
  const { mock } = t.mock.method(console, "warn", () => {});
  let attempts = 0;
  t.mock.method(performance, "now", () => attempts * 10_000);
  const deadlock = "DO $$ BEGIN RAISE deadlock_detected; END $$";
  const query = (text, values) => (values?.length && attempts++ === 0 ? pool.query(deadlock) : pool.query(text, values));
  assert.deepEqual([(await inbox.importKeys({ query }, ["k"])).imported, attempts], [1, 3]); // one verifies
  assert.match(mock.calls[0].arguments[0], /1 imported, 0 found/);
});

test("an import that loses its connection reports that it is incomplete", async () => {
  const lost = () => Promise.reject(new Error("Connection terminated unexpectedly"));
  const query = (text, values) => (values?.length ? lost() : pool.query(text, values));
  await assert.rejects(inbox.importKeys({ query }, ["k"]), { outcome: "unknown", message: /incomplete.*terminated/ });
});

test("an import notices that the database lost a batch", async () => {
  async function* keys(rest) {
    for (let n = 0; n < 500; n++) yield `${n}`;
    await pool.query("DELETE FROM ts_messages");
    yield* rest;
  }
  for (const rest of [[], ["last"], ["0"]]) {
    await pool.query("DELETE FROM ts_messages");
    await assert.rejects(inbox.importKeys(pool, keys(rest)), { outcome: "unknown", message: /has lost/ });
  }
});

test("an imported key suits every serializer", async () => {
  const serializer = { encode: String, decode: (bytes) => BigInt(Buffer.from(bytes).toString()) };
  await inbox.importKeys(pool, ["bare"]);
  await inbox.importKeys(pool, ["given"], { result: 7n, serializer });
  assert.deepEqual([await deliver("given", 1, { serializer }), await deliver("bare", 1, { serializer })], [7n, null]);
});

test("the guide imports every line of a file", async () => {
  const lines = Array.from({ length: 2500 }, (_, n) => `imported-${n}\r\n`);
  writeFileSync("keys.txt", `\uFEFF${lines.join("")}\r\n`);
  await import("./import-keys.mjs");
  const keys = "SELECT 1 FROM kvonce_inbox_messages WHERE encode(message_key, 'escape') ~ '^imported-[0-9]+$'";
  assert.equal((await column(keys)).length, 2500);
});
