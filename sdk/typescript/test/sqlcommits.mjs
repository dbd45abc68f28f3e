// Tests of inTransaction with every library, and of the examples that use it. TestSQLDrivers in
// sdk/conformance starts PostgreSQL, and runs this file next to the examples.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, beforeEach, mock, test } from "node:test";

import Knex from "knex";
import { inTransaction, SqlInbox } from "kvonce";
import { sql } from "kysely";
import pg from "pg";

const pool = new pg.Pool();
await pool.query("CREATE TABLE IF NOT EXISTS debits (id serial PRIMARY KEY, payment text, cents integer)");
beforeEach(() => pool.query("DELETE FROM debits"));

/** Also returns the functions that the example runs periodically. */
async function load(name) {
  const intervals = mock.method(globalThis, "setInterval");
  const example = await import(`./${name}.mjs`);
  intervals.mock.restore();
  const everyMinute = intervals.mock.calls.filter((call) => call.arguments[1] === 60_000);
  return { ...example, periodic: everyMinute.map((call) => call.arguments[0]) };
}

const examples = {};
for (const name of ["knex", "drizzle", "kysely", "prisma", "sequelize", "typeorm"]) examples[name] = await load(name);
const { knex, drizzle, kysely, prisma, sequelize, typeorm } = examples;
after(async () => {
  await Promise.all([knex.db.destroy(), drizzle.db.$client.end(), kysely.db.destroy(), prisma.db.$disconnect()]);
  await Promise.all([sequelize.db.close(), typeorm.db.destroy(), pool.end()]);
});

const libraries = {
  pg: { db: pool, run: (client, text) => client.query(text) },
  knex: { db: knex.db, run: (tx, text) => tx.raw(text) },
  drizzle: { db: drizzle.db, run: (tx, text) => tx.execute(text) },
  kysely: { db: kysely.db, run: (tx, text) => sql.raw(text).execute(tx) },
  prisma: { db: prisma.db, run: (tx, text) => tx.$executeRawUnsafe(text) },
  sequelize: { db: sequelize.db, run: (transaction, text) => sequelize.db.query(text, { transaction }) },
  typeorm: { db: typeorm.db, run: (manager, text) => manager.query(text) },
  "a function": { db: (work) => typeorm.db.transaction(work), run: (manager, text) => manager.query(text) },
};

const INSERT = "INSERT INTO debits (cents) VALUES (1)";
const FAILING = "SELECT 1 / 0";
/** Kysely notices some rollbacks itself. */
const rolledBack = /HandlerError: .* rolled back|AbortedTransactionError/;
const countDebits = async () => (await pool.query("SELECT FROM debits")).rowCount;

for (const [name, { db, run }] of Object.entries(libraries)) {
  test(`${name}: inTransaction returns after a commit, and rolls back after an error`, async () => {
    assert.equal(await inTransaction(db, (tx) => run(tx, INSERT).then(() => "result")), "result");
    assert.equal(await inTransaction(db, () => "no query"), "no query");
    await assert.rejects(inTransaction(db, (tx) => run(tx, INSERT).then(() => assert.fail("undone"))), /undone/);
    assert.equal(await countDebits(), 1);
  });

  test(`${name}: inTransaction throws if the function ignores a database error or rolls back`, async () => {
    for (const statement of [FAILING, "ROLLBACK"]) {
      const transaction = inTransaction(db, async (tx) => {
        await run(tx, INSERT);
        await run(tx, statement).catch(String);
      });
      await assert.rejects(transaction, rolledBack);
    }
    assert.equal(await countDebits(), 0);
  });

  test(`${name}: inTransaction returns only after a commit, whenever an unawaited query fails`, async () => {
    for (const reads of [0, 1, 2]) {
      const before = await countDebits();
      let listener;
      async function listen(tx) {
        for (let i = 0; i < reads; i++) await run(tx, "SELECT 1");
        await run(tx, FAILING);
      }
      const transaction = inTransaction(db, async (tx) => {
        await run(tx, INSERT);
        listener = listen(tx).catch(String);
      });
      const [{ status }] = await Promise.allSettled([transaction]);
      await listener;
      assert.equal((await countDebits()) - before, status === "fulfilled" ? 1 : 0);
    }
  });

  test(`${name}: inTransaction rejects an open transaction`, async () => {
    await inTransaction(db, (tx) => assert.rejects(inTransaction(tx, assert.fail), /a transaction of its own/));
  });
}

const inbox = new SqlInbox("postgres", "nested", { tablePrefix: "nested" });
await inbox.createSchema(pool);
const deliver = (db, fn) => inTransaction(db, (tx) => inbox.once(tx, randomUUID(), () => fn(tx).then(() => null)));

for (const name of ["knex", "drizzle", "kysely", "prisma"]) {
  const { db, run } = libraries[name];

  test(`${name}: a write in another inTransaction fails the attempt, even if it is caught`, async () => {
    const handler = async (tx) => {
      await run(tx, INSERT);
      await inTransaction(db, (nested) => run(nested, INSERT)).catch(String);
    };
    await assert.rejects(deliver(db, handler), { outcome: "not_applied", message: /writes outside.*second/ });
    assert.equal(await countDebits(), 0);
  });

  test(`${name}: another inTransaction can read, apply a message, or belong to another root or request`, async () => {
    const write = (root) => inTransaction(root.db, (tx) => root.run(tx, INSERT));
    let onStart;
    const request = new Promise((resolve) => (onStart = resolve)).then(() => write({ db, run }));
    await deliver(db, async () => {
      await write(name === "knex" ? libraries.kysely : libraries.knex);
      await inTransaction(db, (tx) => run(tx, "SELECT nextval('debits_id_seq') FROM debits FOR UPDATE"));
      await deliver(db, (tx) => run(tx, INSERT));
      onStart();
      await request;
    });
    assert.equal(await countDebits(), 3);
  });
}

test("pg: an ordinary error keeps the connection", async (t) => {
  const db = new pg.Pool();
  t.after(() => db.end());
  for (const fail of [() => assert.fail("undone"), (client) => client.query(FAILING)]) {
    await assert.rejects(inTransaction(db, (client) => client.query(INSERT).then(() => fail(client))));
    assert.equal(db.idleCount, 1);
  }
  await inTransaction(db, (client) => client.query(INSERT));
  assert.equal(await countDebits(), 1);
});

test("pg: an error closes a connection that is busy, lost or read-only", async (t) => {
  const primary = new pg.Pool();
  const standby = new pg.Pool({ options: "-c default_transaction_read_only=on" });
  const blocker = await pool.connect();
  t.after(() => Promise.all([blocker.release(true), primary.end(), standby.end()]));
  await blocker.query("SELECT pg_advisory_lock(1)");
  const failWhileBusy = (client) => {
    client.query("SELECT pg_advisory_xact_lock(1)").catch(String);
    throw new Error("undone");
  };
  for (const [db, fail] of [
    [primary, failWhileBusy],
    [primary, (client) => client.query("SELECT pg_terminate_backend(pg_backend_pid())")],
    [standby, (client) => client.query(INSERT)],
  ]) {
    await assert.rejects(inTransaction(db, fail));
    assert.equal(db.totalCount, 0, String(fail));
  }
});

test("the isolation level is set as the manual says", async () => {
  const show = "SHOW transaction_isolation";
  const ofPool = await inTransaction(pool, async (client) => {
    await client.query("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE");
    return client.query(show);
  });
  const transact = (work) => knex.db.transaction(work, { isolationLevel: "serializable" });
  const ofKnex = await inTransaction(transact, (tx) => tx.raw(show));
  for (const { rows } of [ofPool, ofKnex]) assert.deepEqual(rows, [{ transaction_isolation: "serializable" }]);
});

test("a query that fails just before the library's COMMIT is noticed", async (t) => {
  const subscriber = { beforeTransactionCommit: ({ queryRunner }) => queryRunner.query(FAILING).catch(String) };
  typeorm.db.subscribers.push(subscriber);
  t.after(() => typeorm.db.subscribers.splice(typeorm.db.subscribers.indexOf(subscriber), 1));
  await assert.rejects(inTransaction(typeorm.db, (manager) => manager.query(INSERT)), { outcome: "not_applied" });
});

test("a commit that cannot be confirmed has an unknown outcome", async () => {
  let calls = 0;
  const transact = (work) => (calls++ === 0 ? knex.db.transaction(work) : Promise.reject(new Error("outage")));
  const unknown = { name: "OutcomeUnknownError", message: /cannot confirm the commit \(outage\)/ };
  await assert.rejects(inTransaction(transact, (tx) => tx.raw(INSERT)), unknown);
  assert.equal(await countDebits(), 1);
});

test("a function that joins an open transaction confirms nothing", async () => {
  await knex.db.transaction(async (outer) => {
    const joined = inTransaction((work) => outer.transaction(work), () => null);
    await assert.rejects(joined, { outcome: "unknown", message: /still open/ });
  });
});

test("a confirmation needs no second connection", async (t) => {
  const db = Knex({ client: "pg", connection: {}, pool: { min: 0, max: 1 } });
  t.after(() => db.destroy());
  await Promise.all([1, 2, 3].map(() => inTransaction(db, (tx) => tx.raw(INSERT))));
  assert.equal(await countDebits(), 3);
});

for (const [name, { receive, periodic }] of Object.entries(examples)) {
  test(`${name}: the example does not acknowledge a message that was rolled back`, async (t) => {
    const { once } = SqlInbox.prototype;
    t.mock.method(SqlInbox.prototype, "once", async function (tx, ...rest) {
      await once.call(this, tx, ...rest);
      await libraries[name].run(tx, FAILING).catch(String);
    });
    await assert.rejects(receive(JSON.stringify({ id: `lost by ${name}`, cents: 5 })), rolledBack);
  });

  test(`${name}: the example deletes expired keys`, async () => {
    await receive(JSON.stringify({ id: `expired in ${name}`, cents: 5 }));
    const expire = () => pool.query("UPDATE kvonce_inbox_messages SET expires_at = 0 WHERE state = 'done'");
    assert.ok((await expire()).rowCount > 0);
    for (const run of periodic) await run();
    assert.equal((await expire()).rowCount, 0);
  });
}

test("sequelize: the example uses PGPORT", async (t) => {
  const { PGHOST, PGPORT } = process.env;
  const directory = mkdtempSync(join(tmpdir(), "port"));
  symlinkSync(join(PGHOST, `.s.PGSQL.${PGPORT}`), join(directory, ".s.PGSQL.6543"));
  Object.assign(process.env, { PGHOST: directory, PGPORT: "6543" });
  t.after(() => {
    Object.assign(process.env, { PGHOST, PGPORT });
    rmSync(directory, { recursive: true });
  });
  const { db } = await import("./sequelize.mjs?port");
  await db.close();
});
