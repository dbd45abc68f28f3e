// Tests of SqlConsumer's decisions against PostgreSQL. TestSQLInbox in sdk/conformance starts it.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import knex from "knex";
import { GiveUp, RetryLater, SqlConsumer, SqlInbox } from "kvonce";
import pg from "pg";

const pool = new pg.Pool();
const builder = knex({ client: "pg", connection: {} });
after(() => Promise.all([pool.end(), builder.destroy()]));
const logger = { info() {}, warn() {}, error() {} };
const message = (id = "a", fields = {}) => ({ body: JSON.stringify({ id, ...fields }) });
const throwing = (error) => () => Promise.reject(error);
const LIBRARIES = {
  pg: [pool, (client, text) => client.query(text)],
  knex: [(work) => builder.transaction(work), (transaction, text) => transaction.raw(text)],
  drizzle: [(work) => drizzle(pool).transaction(work), (transaction, text) => transaction.execute(sql.raw(text))],
};
let prefixes = 0;

/** Each consumer's handler writes a row, and then calls `then` with a function that runs a statement. */
async function setUp(library = "pg") {
  const [db, run] = LIBRARIES[library];
  const tablePrefix = `consumer${process.pid}_${prefixes++}`;
  const inbox = new SqlInbox("postgres", "payments", { tablePrefix });
  await inbox.createSchema(pool);
  await pool.query(`CREATE TABLE ${tablePrefix}_effects (n integer UNIQUE DEFERRABLE INITIALLY DEFERRED)`);
  const insert = `INSERT INTO ${tablePrefix}_effects VALUES (1)`;
  const consumer = (then, options, source = db) => {
    const handler = async (transaction) => {
      await run(transaction, insert);
      return then ? then((text) => run(transaction, text), transaction) : new Map(); // It need not be storable.
    };
    return new SqlConsumer(inbox, source, { key: (m) => m.json().id, handler, logger, ...options });
  };
  const count = async (table = "effects") => (await pool.query(`SELECT 1 FROM ${tablePrefix}_${table}`)).rowCount;
  return { inbox, consumer, count, insert };
}

async function statuses(times, attempt) {
  const list = [];
  while (list.length < times) list.push((await attempt()).status);
  return list;
}

for (const library of Object.keys(LIBRARIES)) {
  test(`a consumer commits a message once with ${library}`, async () => {
    const { consumer, count } = await setUp(library);
    assert.deepEqual(await statuses(2, () => consumer().attempt(message())), ["applied", "duplicate"]);
    const conflict = await consumer().attempt(message("a", { other: 1 }));
    assert.deepEqual([conflict.needsDeadLetter, conflict.headers["kvonce-code"], await count()], [true, "CONFLICT", 1]);
  });

  test(`failure counts survive a restart with ${library}`, async () => {
    const { consumer, count } = await setUp(library);
    const attempt = () => consumer(throwing(new RangeError("bad\nvalue")), { maxAttempts: 3 }).attempt(message());
    assert.deepEqual(await statuses(2, attempt), ["failed", "failed"]);
    assert.match((await attempt()).headers["kvonce-reason"], /attempts exhausted \(limit 3\): RangeError: bad value/);
    assert.deepEqual([await count(), await count("failures")], [0, 0]);
    await consumer().readmit(message("a", { other: 1 }));
    assert.equal((await consumer().attempt(message())).code, "DEAD");
    await consumer().readmit(message());
    assert.deepEqual([(await consumer().attempt(message())).status, await count()], ["applied", 1]);
  });

  test(`a message that always loses its connection reaches its limit with ${library}`, async () => {
    const { consumer } = await setUp(library);
    const worker = consumer((run) => run("SELECT pg_terminate_backend(pg_backend_pid())"), { maxAttempts: 1 });
    assert.deepEqual(await statuses(11, () => worker.attempt(message())), [...Array(10).fill("waiting"), "dead_letter"]);
  });

  test(`an outage of a Citus node does not count with ${library}`, async () => {
    const { consumer } = await setUp(library);
    const outage = "DO 'BEGIN RAISE connection_failure USING MESSAGE = ''connection marked '' || ''as essential''; END'";
    const wrap = (cause) => Promise.reject(new Error("cannot store the order", { cause }));
    const worker = consumer((run) => run(outage).catch(wrap).catch(wrap), { maxAttempts: 1 });
    assert.deepEqual(await statuses(12, () => worker.attempt(message())), Array(12).fill("waiting"));
  });

  test(`the text of a Citus outage in another error counts with ${library}`, async () => {
    const { consumer } = await setUp(library);
    const text = "connection marked as essential";
    const fail = (cause) => Promise.reject(new Error(`cannot store the alert: ${text}`, { cause }));
    for (const statement of ["SELECT 1", `SELECT 1 / 0, '${text}'`, `SELECT CAST('${text}' AS integer)`]) {
      assert.equal((await consumer((run) => run(statement).then(fail, fail)).attempt(message())).status, "failed");
    }
  });

  test(`expired rows are deleted with ${library}`, async () => {
    const { consumer, count, insert } = await setUp(library);
    await consumer().attempt(message());
    await pool.query(`UPDATE ${insert.split(" ")[2].replace("effects", "messages")} SET expires_at = 1`);
    const worker = consumer();
    assert.deepEqual([await worker.clean(), await worker.clean(), await worker.clean()], [true, true, false]);
    assert.equal(await count("messages"), 0);
  });

  test(`a failed commit is a failure with ${library}`, async () => {
    const { consumer, count, insert } = await setUp(library);
    assert.deepEqual([(await consumer((run) => run(insert)).attempt(message())).status, await count()], ["failed", 0]);
  });
}

test("RetryLater and an outage do not count", async () => {
  const { consumer, count } = await setUp();
  const later = consumer(throwing(new Error("the service failed", { cause: new RetryLater("down") })), { maxAttempts: 1 });
  const down = consumer(undefined, { maxAttempts: 1 }, new pg.Pool({ host: "/nonexistent" }));
  for (const worker of [later, down]) {
    assert.deepEqual(new Set(await statuses(12, () => worker.attempt(message()))), new Set(["waiting"]));
  }
  assert.equal(await count(), 0);
});

test("GiveUp dead-letters at once, unless a nested call threw it", async () => {
  const { inbox, consumer } = await setUp();
  const nested = consumer((_, client) => inbox.once(client, "b", throwing(new GiveUp())));
  assert.equal((await nested.attempt(message())).status, "failed");
  assert.equal((await consumer(throwing(new GiveUp("no"))).attempt(message())).code, "DEAD");
  assert.equal((await consumer().attempt(message())).code, "DEAD");
});

test("a message without a usable key is dead-lettered", async () => {
  const { consumer } = await setUp();
  const binary = Buffer.from('{"id": "\xff"}', "latin1");
  for (const body of ['{"id": ""}', '{"id": null}', '{"id": 9007199254740993}', '{"id": true}', "{}", "", binary]) {
    assert.equal((await consumer().attempt({ body })).headers["kvonce-code"], "INVALID_ARGUMENT", String(body));
  }
});

test("once tells a hand-written loop to dead-letter", async (t) => {
  const { inbox } = await setUp();
  const client = await pool.connect();
  t.after(() => client.release(true));
  await client.query("BEGIN");
  await assert.rejects(inbox.once(client, "", assert.fail), { action: "retry", needsDeadLetter: true });
  await assert.rejects(inbox.once(client, "a", assert.fail, { entity: "e" }), { needsDeadLetter: false });
  await assert.rejects(inbox.once(client, "a", throwing(new GiveUp())), { needsDeadLetter: true });
});

test("a handler that commits makes its message uncertain", async () => {
  const { consumer, count, insert } = await setUp("knex");
  await pool.query(`ALTER TABLE ${insert.split(" ")[2]} DROP CONSTRAINT ${insert.split(" ")[2]}_n_key`);
  const worker = consumer((run) => run("COMMIT").then(throwing(new Error("late"))), { maxAttempts: 1 });
  assert.ok((await worker.attempt(message())).retry);
  const { needsDeadLetter, code, error } = await worker.attempt(message());
  assert.deepEqual([needsDeadLetter, code, error.action, await count()], [true, "UNCERTAIN", "retry", 1]);
  for (const key of "bbc") await worker.attempt(message(key));
  for (const key of "cd") await assert.rejects(worker.attempt(message(key)), /must not commit/);
  assert.equal(await count(), 3);
});

test("scattered rollbacks do not stop the consumer", async () => {
  const { consumer } = await setUp("knex");
  const handler = (tx, m) => m.json().id.startsWith("bad") && tx.raw("ROLLBACK").then(String);
  const worker = consumer(undefined, { handler });
  for (const key of ["bad1", "a", "bad2", "b", "bad3", "c"]) await worker.attempt(message(key));
  for (const key of ["bad1", "bad2", "bad3"]) assert.equal((await worker.attempt(message(key))).code, "UNCERTAIN");
  assert.equal((await worker.attempt(message("d"))).status, "applied");
});

test("a handler that writes after its own rollback does not run again", async () => {
  const { consumer, count, insert } = await setUp("knex");
  const worker = consumer((run) => run("ROLLBACK").then(() => run(insert)));
  assert.deepEqual([await statuses(2, () => worker.attempt(message())), await count()], [["waiting", "dead_letter"], 1]);
});

test("a handler's own transactions join the consumer's, and their rollback fails it", async () => {
  const { consumer, count, insert } = await setUp();
  const write = (client) => drizzle(client).transaction((tx) => tx.execute(sql.raw(insert.replace("(1)", "(2)"))));
  const optional = (client) => drizzle(client).transaction(throwing(new Error())).catch(String);
  for (const then of [
    (_, client) => write(client).then(throwing(new Error())),
    (_, client) => Promise.all([optional(client), write(client)]),
  ]) {
    assert.deepEqual([(await consumer(then).attempt(message())).status, await count()], ["failed", 0]);
  }
  assert.deepEqual([(await consumer((_, c) => write(c)).attempt(message())).status, await count()], ["applied", 2]);
});

test("the first failure after a handler's commit causes a warning that names the outbox", async () => {
  const { consumer } = await setUp();
  const warnings = [];
  async function handler(client, m) {
    if (m.json().id.includes("commit")) await client.query("COMMIT");
    if (m.json().id.includes("fail")) throw new Error("declined");
  }
  const warn = (text) => text.includes("outbox") && warnings.push(text);
  const worker = consumer(undefined, { handler, logger: { ...logger, warn } });
  for (const key of ["commit", "fail"]) await worker.attempt(message(key));
  assert.deepEqual(warnings, []);
  assert.deepEqual(await statuses(2, () => worker.attempt(message("commit and fail"))), ["failed", "failed"]);
  assert.equal(warnings.length, 1);
});

test("a commit that PostgreSQL turns into a rollback is a failure", async () => {
  const { consumer, count } = await setUp("knex");
  const late = (work) => builder.transaction((tx) => work(tx).then(() => tx.raw("SELECT 1 / 0").catch(String)));
  const { status } = await consumer(undefined, {}, late).attempt(message());
  assert.deepEqual([status, await count()], ["failed", 0]);
});

test("a failed handler's session locks do not reach the next message", async (t) => {
  const { consumer } = await setUp();
  const single = new pg.Pool({ max: 1 });
  t.after(() => single.end());
  const lockAndFail = (run) => run("SELECT pg_advisory_lock(42)").then(() => assert.fail("undone"));
  assert.equal((await consumer(lockAndFail, {}, single).attempt(message())).status, "failed");
  const { rows } = await single.query("SELECT pg_advisory_unlock(42) AS held");
  assert.deepEqual(rows, [{ held: false }]);
});

test("a function's own retry can find a duplicate", async () => {
  const { consumer, count } = await setUp("knex");
  const failCommit = (work) => builder.transaction((tx) => work(tx).then(() => assert.fail("serialization failure")));
  const retrying = async (work) => {
    await failCommit(work).catch(String);
    await consumer().attempt(message());
    return builder.transaction(work);
  };
  const { retry, error } = await consumer(undefined, {}, retrying).attempt(message());
  assert.deepEqual([retry, error, await count()], [false, undefined, 1]);
});

test("a late query of a failed handler is not committed", async () => {
  const { consumer, count, insert } = await setUp();
  let late;
  const worker = consumer(async (run) => {
    late = () => run(insert);
    throw new Error("failed");
  });
  assert.equal((await worker.attempt(message())).status, "failed");
  await assert.rejects(late());
  assert.equal(await count(), 0);
});

test("a write through the consumer's pool fails the attempt, whatever the handler does with the error", async () => {
  const { consumer, count, insert } = await setUp();
  const write = () => pool.query(insert.replace("(1)", "(2)"));
  for (const onError of [undefined, String, throwing(new GiveUp("bad message")), throwing(new RetryLater("later"))]) {
    const { status, error } = await consumer(() => write().catch(onError)).attempt(message());
    assert.deepEqual([status, await count()], ["failed", 0]);
    assert.match(error.message, /writes outside its transaction.*not the pool/);
  }
});

test("a stale message is acknowledged", async () => {
  const { consumer, count } = await setUp();
  const worker = consumer(undefined, { entity: (m) => ["account", m.json().version] });
  assert.equal((await worker.attempt(message("a", { version: 2 }))).status, "applied");
  const { status, retry, needsDeadLetter } = await worker.attempt(message("b", { version: 1 }));
  assert.deepEqual([status, retry, needsDeadLetter, await count()], ["stale", false, false, 1]);
});

test("stale messages cause few warnings", async (t) => {
  const { consumer } = await setUp();
  const counts = [];
  const warn = (text) => counts.push(...(/a stale message.*\((\d+) so far.*reconcile/.exec(text)?.slice(1) ?? []));
  const worker = consumer(undefined, { entity: (m) => ["account", m.json().id], logger: { ...logger, warn } });
  for (let sequence = 20; sequence > 7; sequence--) await worker.attempt(message(sequence));
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 3_600_000);
  await worker.attempt(message(1));
  assert.deepEqual(counts, ["1", "10", "13"]);
});

test("configuration errors are thrown", async () => {
  const { consumer } = await setUp();
  for (const db of [builder, drizzle(pool), new pg.Client()]) assert.throws(() => consumer(undefined, {}, db), /Pool/);
  await assert.rejects(consumer(undefined, {}, () => Promise.resolve()).attempt(message()), /Pool/);
  const missing = new SqlInbox("postgres", "payments", { tablePrefix: "missing" });
  const worker = new SqlConsumer(missing, pool, { key: () => "a", handler: assert.fail });
  await assert.rejects(worker.attempt(message()), { code: "INVALID_OPTION" });
});

test("a consumer skips an imported key, also in a replay", async () => {
  const { inbox, consumer, count } = await setUp();
  await inbox.importKeys(pool, ["a"]);
  await consumer().readmit(message());
  assert.deepEqual([(await consumer().attempt(message())).status, await count()], ["duplicate", 0]);
});
