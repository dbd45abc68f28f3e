// Tests of the SQL inbox and outbox with TypeORM, Sequelize, Kysely, Prisma and a custom adapter.
// TestSQLDrivers in sdk/conformance starts PostgreSQL, and runs this file next to the code in the guide.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { after, beforeEach, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { PrismaPg } from "@prisma/adapter-pg";
import { SqlConsumer, SqlInbox, SqlOutbox } from "kvonce";
import { CamelCasePlugin, DummyDriver, Kysely, MysqlDialect, ParseJSONResultsPlugin, sql } from "kysely";
import pg from "pg";
import { Sequelize } from "sequelize";
import { DataSource } from "typeorm";

import { adapt } from "./adapter.mjs";
import { PrismaClient } from "./generated/client.js";
import * as kysely from "./kysely.mjs";
import * as prisma from "./prisma.mjs";
import * as sequelize from "./sequelize.mjs";
import * as typeorm from "./typeorm.mjs";

const { sqlState, toClient, toTransaction } = await import(new URL("sql/client.js", import.meta.resolve("kvonce")));

const pool = new pg.Pool();
after(() =>
  Promise.all([pool.end(), typeorm.db.destroy(), sequelize.db.close(), kysely.db.destroy(), prisma.db.$disconnect()]),
);

const inbox = new SqlInbox("postgres", "payments", { tablePrefix: "orms" });
const outbox = new SqlOutbox("postgres", "events", { tablePrefix: "orms_out" });
await inbox.createSchema(pool);
await outbox.createSchema(pool);
await pool.query(`CREATE TABLE debits (id serial PRIMARY KEY, payment text, cents integer);
  CREATE TABLE deferred (n integer UNIQUE DEFERRABLE INITIALLY DEFERRED)`);
beforeEach(() => pool.query("TRUNCATE orms_messages, orms_entities, orms_out_events, debits"));

const column = async (text) => (await pool.query({ text, rowMode: "array" })).rows.flat();
const effects = () => column("SELECT cents FROM debits ORDER BY 1");
const events = () => column("SELECT event_key FROM orms_out_events ORDER BY id");
const invalid = (message) => ({ name: "InvalidArgumentError", message });
const insert = (n) => `INSERT INTO debits (cents) VALUES (${n})`;
const event = (key) => ({ key, topic: "t" });
const fail = () => assert.fail("undone");

function watchWarnings(t, pattern) {
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  return () => mock.calls.filter((call) => pattern.test(call.arguments[0])).length;
}

const kyselyWithPlugins = kysely.db
  .withPlugin(new CamelCasePlugin({ upperCase: true }))
  .withPlugin(new ParseJSONResultsPlugin());
const extendedPrisma = prisma.db.$extends({ client: { $version: () => 1 } });
const orms = {
  typeorm: {
    ...typeorm,
    transact: (work) => typeorm.db.transaction(work),
    nest: (tx, work) => tx.transaction(work),
    run: (tx, text) => tx.query(text),
  },
  sequelize: {
    ...sequelize,
    transact: (work) => sequelize.db.transaction(work),
    nest: (transaction, work) => sequelize.db.transaction({ transaction }, work),
    run: (transaction, text) => sequelize.db.query(text, { transaction }),
  },
  kysely: {
    ...kysely,
    db: kyselyWithPlugins,
    transact: (work) => kyselyWithPlugins.transaction().execute(work),
    nest: (tx, work) => work(tx.withSchema("public")), // Kysely has only manual savepoints.
    run: (tx, text) => sql.raw(text).execute(tx),
  },
  prisma: {
    ...prisma,
    db: extendedPrisma,
    transact: (work) => extendedPrisma.$transaction(work, { maxWait: 60_000, timeout: 60_000 }),
    nest: (tx, work) => tx.$transaction(work),
    run: (tx, text) => tx.$executeRawUnsafe(text),
  },
};

async function until(condition) {
  const deadline = performance.now() + 120_000;
  while (!(await condition())) {
    assert.ok(performance.now() < deadline, `timed out waiting for ${condition}`);
    await setTimeout(10);
  }
}

/** How many handlers run at once with each recipe. Only Kysely's can take their pool's last connection. */
const MAX_HANDLERS = { typeorm: 9, sequelize: 4, kysely: 10, prisma: 10 };

/** Runs `handle` once a recipe's pool has all the handlers that it admits. Returns the distinct statuses. */
async function fillPool(name, handle) {
  const size = MAX_HANDLERS[name];
  let started = 0;
  async function handler(tx) {
    started++;
    await until(() => started >= size);
    await handle(tx);
  }
  const logger = { warn() {}, error() {} };
  const consumer = new SqlConsumer(inbox, orms[name].transact, { key: (m) => m.json(), handler, logger });
  const decisions = await Promise.all(Array.from({ length: size }, (_, n) => consumer.attempt({ body: `${n}` })));
  return [...new Set(decisions.map(({ status }) => status))];
}

for (const [name, { db, receive, transact, nest, run }] of Object.entries(orms)) {
  const effect = (n) => (tx) => run(tx, insert(n)).then(() => n);

  test(`${name}: the recipe applies concurrent copies once`, async () => {
    await Promise.all([1, 2, 3].map(() => receive(JSON.stringify({ id: name, cents: 5 }))));
    await assert.rejects(receive(JSON.stringify({ id: name, cents: 6 })), { code: "CONFLICT" });
    assert.deepEqual(await effects(), [5]);
  });

  test(`${name}: an ORM's transaction commits a key, an effect and an event together`, async () => {
    const handle = (n) => async (tx) => {
      await outbox.add(tx, event(`${n}`));
      return effect(n)(tx);
    };
    await assert.rejects(transact((tx) => inbox.once(tx, "a", handle(1)).then(fail)), /undone/);
    await transact(async (tx) => {
      await nest(tx, (nested) => inbox.once(nested, "a", handle(2)));
      const error = await inbox.once(tx, "b", handle("1 / 0")).then(fail, (error) => error);
      assert.equal(sqlState(error), "22012");
      await inbox.once(tx, "b", (same) => assert.equal(same, tx) ?? nest(tx, handle(3)));
      assert.equal(await inbox.once(tx, "a", handle(4)), 2);
    });
    assert.deepEqual([await effects(), await events()], [[2, 3], ["2", "3"]]);
  });

  test(`${name}: a consumer excuses a lost connection, and discards a read-only one`, async () => {
    const pids = [];
    const isOpen = async (pid) => (await column(`SELECT 1 FROM pg_stat_activity WHERE pid = ${pid}`)).length > 0;
    const begin = async (tx) => {
      pids.push((await toTransaction(tx).query("SELECT pg_backend_pid() AS pid")).rows[0].pid);
      if (pids.length === 1) await run(tx, "SET TRANSACTION READ ONLY");
    };
    const handler = async (tx) => {
      await effect(pids.length)(tx);
      if (pids.length === 2) await pool.query(`SELECT pg_terminate_backend(${pids[1]}, 60000)`);
    };
    const logger = { warn() {}, error() {} };
    const options = { key: () => "a", handler, maxAttempts: 1, logger };
    const consumer = new SqlConsumer(inbox, (work) => transact((tx) => begin(tx).then(() => work(tx))), options);
    for (let tries = 0; tries < 10 && (await consumer.attempt({ body: "" })).retry; tries++) await setTimeout(10);
    assert.deepEqual([await effects(), await isOpen(pids[0])], [[3], false]);
  });

  test(`${name}: handlers that use their transactions can occupy the whole pool`, async () => {
    assert.deepEqual(await fillPool(name, effect(1)), ["applied"]);
  });

  test(`${name}: the root object imports keys, and a transaction is rejected`, async () => {
    await transact((tx) => assert.rejects(inbox.importKeys(tx, ["a"]), invalid(/commits each batch/)));
    assert.deepEqual(await inbox.importKeys(db, ["a", "b", "a"]), { imported: 2, found: 1, rejected: [] });
    assert.equal(await transact((tx) => inbox.once(tx, "a", effect(1), { body: "any" })), null);
  });

  test(`${name}: binary keys, results and large sequences are stored exactly`, async () => {
    const result = { snake_case: '{"a": "é"}' };
    const deliver = (key, sequence) =>
      transact((tx) => inbox.once(tx, Uint8Array.of(0, 255, key), () => result, { entity: "e", sequence }));
    assert.deepEqual([await deliver(1, 2n ** 64n - 1n), await deliver(1, 2n ** 64n - 1n)], [result, result]);
    await assert.rejects(deliver(2, 2n ** 64n - 2n), { code: "STALE" });
    const select = "SELECT $1::bytea AS some_bytes, 9007199254740993 AS big";
    const { rows } = await transact((tx) => toTransaction(tx).query(select, [Buffer.of(0, 255)]));
    assert.deepEqual(rows, [{ some_bytes: Buffer.of(0, 255), big: "9007199254740993" }]);
  });

  test(`${name}: the root object creates, checks, cleans and describes the tables`, async () => {
    await pool.query(`CREATE SCHEMA ${name}`);
    const ownInbox = new SqlInbox("postgres", name, { schema: name, retentionMs: 1 });
    const ownOutbox = new SqlOutbox("postgres", name, { schema: name });
    await assert.rejects(ownOutbox.check(db), { code: "INVALID_OPTION" });
    for (const box of [ownInbox, ownOutbox]) await box.createSchema(db);
    await transact((tx) => ownInbox.once(tx, "k", () => ownOutbox.add(tx, event("k"))));
    for (const box of [ownInbox, ownOutbox]) await box.check(db);
    await pool.query(`UPDATE ${name}.kvonce_inbox_messages SET expires_at = 0`);
    assert.equal(await ownInbox.cleanup(db), 1);
    assert.equal((await ownOutbox.status(db)).events, 1);
    await assert.rejects(outbox.relay(db, fail), invalid(/needs a node-postgres Pool/));
  });

  test(`${name}: a root object and an ended transaction are rejected`, async () => {
    await assert.rejects(inbox.once(db, "k", effect(1)), invalid(/not a transaction/));
    assert.throws(() => outbox.add(db, event("root")), invalid(/not a transaction/));
    const late = await transact(async (tx) => [tx, ...(await nest(tx, async (nested) => [nested]))]);
    await assert.rejects(transact(async (tx) => late.push(tx) && fail()), /undone/);
    await transact(async (next) => {
      for (const tx of late) {
        await assert.rejects(outbox.add(tx, event("late")), invalid(/not in a transaction/));
        await assert.rejects(inbox.once(tx, "late", effect(1)), invalid(/not in a transaction/));
      }
      await outbox.add(next, event("next"));
    });
    assert.deepEqual([await effects(), await events()], [[], ["next"]]);
  });

  test(`${name}: a function that outlives its transaction does not affect the next one`, async () => {
    let call;
    const finish = await transact(
      (tx) => new Promise((started) => (call = inbox.once(tx, "k", () => new Promise(started)))),
    );
    await transact(async (next) => {
      await inbox.once(next, "other", effect(1));
      finish();
      await assert.rejects(call, { code: "HANDLER_FAILED", outcome: "unknown" });
    });
    assert.deepEqual(await effects(), [1]);
  });

  test(`${name}: overlapping calls are rejected, even through a derived transaction`, async () => {
    await transact((tx) =>
      nest(tx, async (nested) => {
        const first = inbox.once(tx, "a", effect(1));
        await assert.rejects(inbox.once(nested, "b", effect(2)), invalid(/await it first/));
        await first;
      }),
    );
    assert.deepEqual(await effects(), [1]);
  });

  test(`${name}: an event that is not awaited commits, or its call rejects`, async () => {
    let outcome;
    await transact(async (tx) => void (outcome = Promise.allSettled([outbox.add(tx, event("k"))])));
    const [{ status }] = await outcome;
    assert.deepEqual(await events(), status === "fulfilled" ? ["k"] : []);
    if (name !== "prisma") assert.equal(status, "fulfilled");
  });

  test(`${name}: add warns once of unsafe durability settings`, async (t) => {
    const warnings = watchWarnings(t, /set fsync = on$/);
    const box = new SqlOutbox("postgres", "events", { tablePrefix: "orms_out" });
    for (const key of ["a", "b"]) await transact((tx) => box.add(tx, event(key)));
    assert.equal(warnings(), 1);
  });

  test(`${name}: the SQLSTATE of a failed statement or commit is found`, async (t) => {
    t.mock.method(console, "warn", () => {}); // Sequelize logs a failed commit.
    const stateOf = (text) => transact((tx) => run(tx, text)).then(fail, sqlState);
    assert.equal(await stateOf("DO $x$ BEGIN RAISE serialization_failure; END $x$"), "40001");
    assert.equal(await stateOf("INSERT INTO debits (id) VALUES (0), (0)"), "23505");
    assert.equal(await stateOf("INSERT INTO deferred VALUES (0), (0)"), "23505");
  });
}

// Only a commit waits for a standby. All ORMs share this part of the recipe.
test("the recipe commits before an uncertain message is dead-lettered", async (t) => {
  const body = JSON.stringify({ id: "uncertain", cents: 5 });
  await kysely.receive(body);
  await pool.query("UPDATE kvonce_inbox_messages SET state = 'pending' WHERE message_key = 'uncertain'");
  const queries = t.mock.method(pg.Client.prototype, "query");
  await assert.rejects(kysely.receive(body), { code: "UNCERTAIN" });
  assert.equal(queries.mock.calls.at(-2).arguments[0], "commit"); // The last query confirms it.
});

test("kysely: handlers that all wait for a second connection cause a warning, and time out", async (t) => {
  const warnings = watchWarnings(t, /second connection/);
  const schedule = globalThis.setTimeout;
  const waits = new AsyncLocalStorage();
  // This shortens the time before the warning, and the pool's timeout for the second connection.
  const isShortened = (ms) => ms === 30_000 || (ms === 60_000 && waits.getStore());
  t.mock.method(globalThis, "setTimeout", (fn, ms, ...rest) => schedule(fn, isShortened(ms) ? 1 : ms, ...rest));
  const { db, run } = orms.kysely;
  const outcomes = [];
  await fillPool("kysely", async () => {
    const query = waits.run(true, () => run(db, "SELECT 1")).catch(String);
    outcomes.push(await Promise.race([query, setTimeout(45_000, "deadlock", { ref: false })]));
    await until(() => outcomes.length >= 10);
  });
  assert.equal(outcomes.length, 10);
  for (const outcome of outcomes) assert.match(outcome, /timeout exceeded/);
  assert.ok(warnings() > 0);
});

test("sequelize: handlers that query the root object need no second connection", async () => {
  assert.deepEqual(await fillPool("sequelize", () => sequelize.Debit.count()), ["applied"]);
});

/** Imitates a version of a library that has renamed a member. */
const without = (object, member) =>
  new Proxy(object, {
    has: (_, name) => name !== member && name in object,
    get: (_, name) => (name === member ? undefined : object[name]),
  });

// The count is 0 if an earlier test has caused the warning with the real library.
for (const [name, member, pattern] of [
  ["prisma", Symbol.for("prisma.client.transaction.scope_context"), /version of Prisma/],
  ["sequelize", "finished", /version of Sequelize.*finished/],
]) {
  test(`${name}: a transaction without ${String(member)} causes one warning`, async (t) => {
    const warnings = watchWarnings(t, pattern);
    const { transact, run } = orms[name];
    const debit = (tx) => run(tx, insert(1));
    for (const key of "ab") await transact((tx) => inbox.once(without(tx, member), key, debit));
    assert.deepEqual([warnings(), await effects()], [1, [1, 1]]);
  });
}

test("sequelize: a transaction without parent stops a consumer before its handler", async () => {
  const transact = (work) => orms.sequelize.transact((tx) => work(without(tx, "parent")));
  const consumer = new SqlConsumer(inbox, transact, { key: () => "a", handler: fail, maxAttempts: 1 });
  await assert.rejects(consumer.attempt({ body: "" }), invalid(/lacks Transaction.parent.*use Sequelize 6/));
  assert.deepEqual(await column("SELECT state FROM orms_messages"), []);
});

test("typeorm: a query runner is accepted only during its transaction, and the global manager never", async () => {
  for (const root of [typeorm.db.manager, typeorm.db.getRepository(typeorm.Debit)]) {
    await assert.rejects(inbox.once(root, "k", fail), invalid(/not a transaction/));
  }
  const runner = typeorm.db.createQueryRunner();
  await assert.rejects(inbox.once(runner, "k", fail), invalid(/not in a transaction/));
  await runner.startTransaction();
  await inbox.once(runner, "k", () => runner.query(insert(1)));
  await runner.commitTransaction();
  await runner.release();
  assert.deepEqual(await effects(), [1]);
});

test("typeorm: a subscriber that sees a commit after a failed function causes a warning", async (t) => {
  const warnings = watchWarnings(t, /subscriber saw a commit/);
  const subscriber = { afterTransactionCommit() {} };
  typeorm.db.subscribers.push(subscriber);
  t.after(() => typeorm.db.subscribers.splice(typeorm.db.subscribers.indexOf(subscriber), 1));
  await assert.rejects(typeorm.db.transaction((tx) => inbox.once(tx, "k", fail)), /undone/);
  for (const fn of [() => 1, fail]) await typeorm.db.transaction((tx) => inbox.once(tx, "k", fn));
  assert.equal(warnings(), 0);
  await typeorm.db.transaction((tx) => assert.rejects(inbox.once(tx, "other", fail), /undone/));
  assert.equal(warnings(), 1);
});

/** Has the methods of a cls-hooked namespace that Sequelize uses. */
function namespace() {
  const storage = new AsyncLocalStorage();
  return {
    run: (fn) => storage.run(new Map(storage.getStore()), fn),
    bind: AsyncLocalStorage.bind,
    get: (name) => storage.getStore()?.get(name),
    set: (name, value) => storage.getStore().set(name, value),
  };
}

for (const mode of ["with", "without"]) {
  test(`sequelize: queries that omit the transaction join it, ${mode} CLS`, async (t) => {
    if (mode === "with") Sequelize.useCLS(namespace());
    t.after(() => delete Sequelize._cls);
    const { db, Debit } = sequelize;
    const trigger = {};
    trigger.promise = new Promise((resolve) => (trigger.resolve = resolve));
    let later;
    async function handle() {
      await Debit.create({ cents: 1 });
      assert.equal(await Debit.count(), 1);
      await Debit.create({ cents: 2 }, { transaction: null });
      later = trigger.promise.then(() => Debit.create({ cents: 3 }));
      fail();
    }
    await assert.rejects(db.transaction((tx) => inbox.once(tx, "k", handle)), /undone/);
    trigger.resolve();
    await later;
    const unmanaged = await db.transaction();
    await inbox.once(unmanaged, "k", () => Debit.create({ cents: 4 }));
    await unmanaged.rollback();
    assert.deepEqual(await effects(), [2, 3]);
  });
}

test("sequelize: the afterCommit hooks of a failed function do not run", async () => {
  const ran = [];
  const hook = (name) => (tx) => tx.afterCommit(() => ran.push(name));
  await sequelize.db.transaction(async (tx) => {
    await inbox.once(tx, "a", hook("before"));
    await assert.rejects(inbox.once(tx, "b", () => hook("failed")(tx) ?? fail()), /undone/);
    await inbox.once(tx, "b", hook("after"));
  });
  assert.deepEqual(ran, ["before", "after"]);
});

test("the root object uses the primary database", async (t) => {
  await pool.query("CREATE DATABASE replica");
  const [primary, replica] = ["postgres", "replica"].map((database) => ({ host: process.env.PGHOST, database }));
  const replication = { master: primary, slaves: [replica], defaultMode: "slave" };
  const dataSource = await new DataSource({ type: "postgres", replication }).initialize();
  const instance = new Sequelize({ dialect: "postgres", replication: { write: primary, read: [replica] } });
  t.after(() => Promise.all([dataSource.destroy(), instance.close()]));
  await orms.typeorm.transact((tx) => outbox.add(tx, event("k")));
  for (const db of [dataSource, instance]) assert.equal((await outbox.status(db)).events, 1);
});

test("kysely: a controlled transaction is accepted until it commits", async () => {
  const tx = await kysely.db.startTransaction().execute();
  await inbox.once(tx, "k", () => outbox.add(tx, event("k")));
  await tx.commit().execute();
  await assert.rejects(outbox.add(tx, event("late")), invalid(/not in a transaction/));
  assert.deepEqual(await events(), ["k"]);
});

async function openKysely(t, version) {
  const { Kysely, PostgresDialect } = await import(`kysely-${version}`);
  const db = new Kysely({ dialect: new PostgresDialect({ pool: new pg.Pool({ max: 1 }) }) });
  t.after(() => db.destroy());
  return (work) => db.transaction().execute(work);
}

test("kysely: version 0.28.17, which still provides an ended transaction's connection, is guarded", async (t) => {
  const transact = await openKysely(t, "0.28.17");
  const late = await transact((tx) => inbox.once(tx, "k", () => outbox.add(tx, event("k"))).then(() => tx));
  await transact(() => assert.rejects(outbox.add(late, event("late")), invalid(/not in a transaction/)));
  assert.deepEqual(await events(), ["k"]);
});

test("kysely: a version that does not report the end of a transaction causes one warning", async (t) => {
  const warnings = watchWarnings(t, /upgrade Kysely/);
  await orms.kysely.transact((tx) => outbox.add(tx, event("new")));
  assert.equal(warnings(), 0);
  const transact = await openKysely(t, "0.27");
  for (const key of ["a", "b"]) await transact((tx) => inbox.once(tx, key, () => outbox.add(tx, event(key))));
  assert.deepEqual([warnings(), await events()], [1, ["new", "a", "b"]]);
});

test("prisma: a timeout undoes the message, and is reported as Prisma's error", async () => {
  async function outlast(tx) {
    await tx.debit.create({ data: { cents: 1 } });
    while (await tx.debit.count().catch(() => 0)) await setTimeout(20);
  }
  const delivery = prisma.db.$transaction((tx) => inbox.once(tx, "k", outlast), { maxWait: 60_000, timeout: 500 });
  const error = await delivery.then(fail, (error) => error);
  assert.deepEqual([error.code, sqlState(error)], ["P2028", "25P04"]);
  assert.deepEqual([await effects(), await column("SELECT state FROM orms_messages")], [[], []]);
});

test("prisma: a nested transaction that has rolled back is rejected", async () => {
  await orms.prisma.transact(async (tx) => {
    let late;
    await assert.rejects(tx.$transaction(async (nested) => (late = nested) && fail()), /undone/);
    await assert.rejects(outbox.add(late, event("late")), invalid(/not in a transaction/));
  });
});

test("an ORM's unsupported configuration is named", () => {
  const mysql = Object.assign(new MysqlDialect({}), { createDriver: () => new DummyDriver() });
  assert.throws(() => toClient(new Kysely({ dialect: mysql })), invalid(/^This Kysely dialect/));
  const adapter = new PrismaPg({}, { statementNameGenerator: () => "name" });
  assert.throws(() => toClient(new PrismaClient({ adapter })), invalid(/statementNameGenerator/));
});

test("a custom adapter gets the same checks, and learns of undone changes", async (t) => {
  const unit = { client: await pool.connect(), closed: false };
  t.after(() => unit.client.release());
  await unit.client.query("BEGIN");
  const first = inbox.once(adapt(unit), "a", (adapter) => adapter.query(insert(1)).then(() => 1));
  await assert.rejects(inbox.once(adapt(unit), "b", fail), invalid(/await it first/));
  await first;

  const forget = t.mock.fn();
  const buffering = { ...adapt(unit), beforeHandler: () => forget };
  await inbox.once(buffering, "b", () => outbox.add(buffering, event("b")));
  await assert.rejects(inbox.once(buffering, "c", fail), /undone/);
  assert.equal(forget.mock.callCount(), 1);

  unit.closed = true;
  await assert.rejects(outbox.add(adapt(unit), event("late")), invalid(/not in a transaction/));
  await assert.rejects(inbox.once({ ...adapt(unit), transaction: undefined }, "d", fail), invalid(/not a transaction/));
  await unit.client.query("COMMIT");
  assert.deepEqual([await effects(), await events()], [[1], ["b"]]);
});
