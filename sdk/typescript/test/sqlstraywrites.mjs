// Tests of a handler's writes outside its transaction. TestSQLDrivers in sdk/conformance starts
// PostgreSQL, and runs this file next to the examples.

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { after, beforeEach, test } from "node:test";

import { inTransaction, SqlInbox, SqlOutbox } from "kvonce";
import pg from "pg";
import { DataSource } from "typeorm";

import * as sequelize from "./sequelize.mjs";
import * as typeorm from "./typeorm.mjs";

const pool = new pg.Pool();
const secondPool = new pg.Pool();
const secondDataSource = await new DataSource({ type: "postgres" }).initialize();
after(async () => {
  await Promise.all([typeorm.db.destroy(), secondDataSource.destroy(), sequelize.db.close()]);
  await Promise.all([pool.end(), secondPool.end()]);
});

const inbox = new SqlInbox("postgres", "payments", { tablePrefix: "stray" });
const outbox = new SqlOutbox("postgres", "events", { tablePrefix: "stray_out" });
await inbox.createSchema(pool);
await outbox.createSchema(pool);
await pool.query("CREATE TABLE IF NOT EXISTS debits (id serial PRIMARY KEY, payment text, cents integer)");
beforeEach(() => pool.query("DELETE FROM debits; DELETE FROM stray_messages; DELETE FROM stray_out_events"));

const INSERT = "INSERT INTO debits (cents) VALUES (1)";
const count = async (table) => (await pool.query(`SELECT FROM ${table}`)).rowCount;
const counts = async () => ({ debits: await count("debits"), keys: await count("stray_messages") });
const deliver = (db, fn) => inTransaction(db, (tx) => inbox.once(tx, randomUUID(), () => fn(tx).then(() => null)));
const stray = (remedy = /writes outside/) => ({ name: "HandlerError", outcome: "not_applied", message: remedy });

const libraries = {
  pg: {
    db: pool,
    run: (client, text) => client.query(text),
    runOutside: (text) => pool.query(text),
    runSeparately: (text) => secondPool.query(text),
    remedy: /not the pool.*second pool/,
  },
  typeorm: {
    db: typeorm.db,
    run: (manager, text) => manager.query(text),
    runOutside: (text) => typeorm.db.query(text),
    runSeparately: (text) => secondDataSource.query(text),
    remedy: /function's manager.*second DataSource/,
  },
  sequelize: {
    db: sequelize.db,
    run: (transaction, text) => sequelize.db.query(text, { transaction }),
    runOutside: (text) => sequelize.db.transaction((transaction) => sequelize.db.query(text, { transaction })),
    runSeparately: (text) => sequelize.db.query(text, { transaction: null }),
    remedy: /function's transaction.*transaction: null/,
  },
};

for (const [name, { db, run, runOutside, runSeparately, remedy }] of Object.entries(libraries)) {
  test(`${name}: a write outside the transaction fails the attempt, even if it is caught`, async () => {
    for (const onError of [undefined, String, () => assert.fail("another error")]) {
      const handler = (tx) => run(tx, INSERT).then(() => runOutside(INSERT).catch(onError));
      await assert.rejects(deliver(db, handler), stray(remedy));
    }
    assert.deepEqual(await counts(), { debits: 0, keys: 0 });
  });

  test(`${name}: a write or an event in another transaction fails the attempt`, async () => {
    for (const write of [(tx) => run(tx, INSERT), (tx) => outbox.add(tx, { key: "k", topic: "t" })]) {
      await assert.rejects(deliver(db, () => inTransaction(db, write).catch(String)), stray(remedy));
    }
    assert.deepEqual([await counts(), await count("stray_out_events")], [{ debits: 0, keys: 0 }, 0]);
  });

  test(`${name}: a nested call's stray write also fails the outer attempt`, async () => {
    const handler = (tx) => inbox.once(tx, "inner", () => runOutside(INSERT)).catch(String);
    await assert.rejects(deliver(db, handler), stray());
    assert.deepEqual(await counts(), { debits: 0, keys: 0 });
  });

  test(`${name}: a handler can read outside, write separately, and apply another message`, async () => {
    await deliver(db, async () => {
      await runOutside("SELECT 'INSERT INTO debits' FROM debits");
      await runSeparately(INSERT);
      await deliver(db, (tx) => run(tx, INSERT));
    });
    assert.deepEqual(await counts(), { debits: 2, keys: 2 });
  });

  test(`${name}: another request can write while a handler runs, and its own task afterwards`, async () => {
    let onStart, onCommit, task;
    const request = new Promise((resolve) => (onStart = resolve)).then(() => runOutside(INSERT));
    await deliver(db, async () => {
      task = new Promise((resolve) => (onCommit = resolve)).then(() => runOutside(INSERT));
      onStart();
      await request;
    });
    onCommit();
    await task;
    assert.deepEqual(await counts(), { debits: 2, keys: 1 });
  });

  test(`${name}: a shared queue can run a handler's own write in another handler's context`, async () => {
    let onQueue;
    const queued = new Promise((resolve) => (onQueue = resolve));
    const enqueue = (task) => new Promise((resolve) => onQueue(() => resolve(task())));
    const waiting = deliver(db, (tx) => enqueue(() => run(tx, INSERT)));
    const draining = deliver(db, async () => {
      const task = await queued;
      task();
      await waiting;
    });
    await Promise.allSettled([waiting, draining]);
    assert.deepEqual(await counts(), { debits: 1, keys: 2 });
  });

  test(`${name}: another request's bound task can write when a handler starts it`, async () => {
    await deliver(db, AsyncResource.bind(() => runOutside(INSERT)));
    assert.deepEqual(await counts(), { debits: 1, keys: 1 });
  });

  test(`${name}: the error names the table but no value, and keeps the handler's own error`, async () => {
    const declined = new Error("card declined");
    const handler = async () => {
      await runOutside(`/* tag */ UPDATE public."debits" SET payment = 'secret'`).catch(String);
      throw declined;
    };
    const message = /^(?!.*secret).*card declined.*\(UPDATE public\."debits"\)/;
    await assert.rejects(deliver(db, handler), { ...stray(message), cause: declined });
  });
}

test("a write is recognized by its verb", async () => {
  for (const text of [
    "/* a\ncomment */ -- and another\n update debits SET cents = 2",
    "DELETE FROM debits",
    "TRUNCATE debits",
    "MERGE INTO debits USING (SELECT 1) s ON false WHEN NOT MATCHED THEN INSERT (cents) VALUES (1)",
    `SELECT ';'; ${INSERT}`,
    `WITH added AS (${INSERT} RETURNING id) SELECT * FROM added`,
    "WITH one AS (SELECT 1) UPDATE debits SET cents = 2",
    `DO $$ BEGIN ${INSERT}; END $$`,
  ]) {
    await assert.rejects(deliver(pool, () => pool.query({ text })), stray(), text);
  }
});

test("a read can quote a write", async () => {
  for (const text of [
    `SELECT 'it''s; ${INSERT}'`,
    `SELECT E'it\\'s; ${INSERT}'`,
    `SELECT '\\', '; ${INSERT}'`,
    `SELECT $a$ $$; ${INSERT} $a$, 1 AS "; DELETE FROM debits"`,
    `-- ${INSERT}\nSELECT 1 /* ; ${INSERT} */`,
    `WITH found AS (SELECT '(${INSERT})' FROM debits WHERE (cents = 1) FOR UPDATE) SELECT * FROM found`,
  ]) {
    await assert.doesNotReject(deliver(pool, () => pool.query(text)), text);
  }
});

test("pg: an unawaited write through the pool fails the attempt", async () => {
  await assert.rejects(deliver(pool, async () => void pool.query(INSERT).catch(String)), stray());
  assert.deepEqual(await counts(), { debits: 0, keys: 0 });
});

test("pg: another request's callback can write on a connection that a handler has opened", async (t) => {
  const fresh = new pg.Pool();
  t.after(() => fresh.end());
  let onRead;
  const readAndWrite = (resolve) => fresh.query("SELECT 1", () => resolve(fresh.query(INSERT)));
  const request = new Promise((resolve) => (onRead = resolve)).then(() => new Promise(readAndWrite));
  await deliver(fresh, async () => {
    await fresh.query("SELECT 1");
    onRead();
    await request;
  });
  assert.deepEqual(await counts(), { debits: 1, keys: 1 });
});

const callbackWaits = {
  "a query on a connection that a handler has opened": (db, then) =>
    db.connect((_, client, release) => client.query("SELECT 1", () => then(release()))),
  "a connection that a handler releases": (db, then) => db.connect((_, __, release) => then(release())),
};

for (const [name, wait] of Object.entries(callbackWaits)) {
  test(`pg: another request's callback can write after it has waited for ${name}`, async (t) => {
    const fresh = new pg.Pool({ max: 2 });
    t.after(() => fresh.end());
    let onConnect;
    const waitAndWrite = (resolve) => wait(fresh, () => resolve(fresh.query(INSERT)));
    const request = new Promise((resolve) => (onConnect = resolve)).then(() => new Promise(waitAndWrite));
    await deliver(fresh, async () => {
      const client = await fresh.connect();
      onConnect();
      await client.query("SELECT 1");
      client.release();
      await request;
    });
    assert.deepEqual(await counts(), { debits: 1, keys: 1 });
  });
}

test("pg: a handler's callback cannot write through the pool, and receives that error", async () => {
  let received;
  const connectAndWrite = (resolve) =>
    pool.connect((_, __, release) => {
      release();
      pool.query(INSERT, resolve);
    });
  await assert.rejects(deliver(pool, async () => (received = await new Promise(connectAndWrite))), stray());
  assert.match(received.message, /writes outside/);
  assert.deepEqual(await counts(), { debits: 0, keys: 0 });
});

test("typeorm: a write outside the transaction fails without waiting for a connection", async (t) => {
  const options = { type: "postgres", entities: [typeorm.Debit], poolSize: 1, connectTimeoutMS: 10_000 };
  const db = await new DataSource(options).initialize();
  t.after(() => db.destroy());
  const debits = db.getRepository(typeorm.Debit);
  for (const write of [
    () => debits.save({ cents: 1 }),
    () => debits.remove({ id: 1 }),
    () => debits.insert({ cents: 1 }),
    () => debits.createQueryBuilder().delete().execute(),
    () => db.query(INSERT),
  ]) {
    await assert.rejects(deliver(db, write), stray(), String(write));
  }
});

test("typeorm: an unawaited save fails the attempt", async () => {
  const save = async () => void typeorm.db.manager.save(typeorm.Debit, { cents: 1 }).catch(String);
  await assert.rejects(deliver(typeorm.db, save), stray());
  assert.deepEqual(await counts(), { debits: 0, keys: 0 });
});

test("typeorm: a handler can save through a second data source", async (t) => {
  const second = await new DataSource({ type: "postgres", entities: [typeorm.Debit] }).initialize();
  t.after(() => second.destroy());
  await deliver(typeorm.db, () => second.manager.save(typeorm.Debit, { cents: 1 }));
  assert.deepEqual(await counts(), { debits: 1, keys: 1 });
});

test("typeorm: a global repository can write only through the function's manager", async () => {
  const debits = typeorm.db.getRepository(typeorm.Debit);
  await assert.rejects(deliver(typeorm.db, () => debits.save({ cents: 1 })), stray());
  await deliver(typeorm.db, (manager) => manager.withRepository(debits).save({ cents: 1 }).then(() => debits.count()));
  assert.deepEqual(await counts(), { debits: 1, keys: 1 });
});

test("typeorm: a read can store its result in the query cache", async (t) => {
  const db = await new DataSource({ type: "postgres", entities: [typeorm.Debit], cache: true }).initialize();
  t.after(() => db.destroy());
  await db.queryResultCache.synchronize();
  await deliver(db, () => db.getRepository(typeorm.Debit).find({ cache: true }));
  assert.equal(await count('"query-result-cache"'), 1);
});

test("sequelize: findOrCreate needs the function's transaction to create a row", async () => {
  const findOrCreate = (transaction) => sequelize.Debit.findOrCreate({ where: { cents: 1 }, transaction });
  await assert.rejects(deliver(sequelize.db, () => findOrCreate()), stray());
  await deliver(sequelize.db, findOrCreate);
  assert.deepEqual(await counts(), { debits: 1, keys: 1 });
});

test("sequelize: transaction: null makes findOrCreate and a transaction separate", async () => {
  const { db, Debit } = sequelize;
  const handler = async () => {
    await Debit.findOrCreate({ where: { cents: 1 }, transaction: null });
    await db.transaction({ transaction: null }, async (transaction) => {
      await Debit.findOrCreate({ where: { cents: 2 }, transaction });
      await outbox.add(transaction, { key: "k", topic: "t" });
    });
    throw new Error("the handler's own error");
  };
  await assert.rejects(deliver(db, handler), /own error/);
  assert.deepEqual([await counts(), await count("stray_out_events")], [{ debits: 2, keys: 0 }, 1]);
});

test("typeorm: a query object can read inside a handler", async () => {
  const { db } = typeorm;
  await deliver(db, async () => void (await db.query({ text: "SELECT 1" })));
  assert.deepEqual(await counts(), { debits: 0, keys: 1 });
});
