// Tests of the SQL inbox and outbox with Knex and Drizzle. TestSQLDrivers in sdk/conformance starts
// PostgreSQL, and runs this file next to the code in the guide.

import assert from "node:assert/strict";
import { after, beforeEach, test } from "node:test";

import { drizzle } from "drizzle-orm/node-postgres";
import { drizzle as drizzleProxy } from "drizzle-orm/pg-proxy";
import Knex from "knex";
import { SqlInbox, SqlOutbox } from "kvonce";
import pg from "pg";

const pool = new pg.Pool();
const knex = Knex({ client: "pg", connection: {}, postProcessResponse: () => "changed" });
after(() => Promise.all([pool.end(), knex.destroy()]));

const inbox = new SqlInbox("postgres", "payments", { tablePrefix: "builders" });
const outbox = new SqlOutbox("postgres", "events", { tablePrefix: "builders_out" });
await inbox.createSchema(knex);
await outbox.createSchema(drizzle(pool));
await pool.query("CREATE TABLE debits (cents integer, payment text)");
beforeEach(() => pool.query("DELETE FROM builders_messages; DELETE FROM builders_out_events; DELETE FROM debits"));

const column = async (text) => (await pool.query({ text, rowMode: "array" })).rows.flat();
const effects = () => column("SELECT cents FROM debits ORDER BY 1");
const effect = (n) => (tx) => tx[tx.raw ? "raw" : "execute"](`INSERT INTO debits VALUES (${n})`).then(() => n);
const invalid = (message) => ({ name: "InvalidArgumentError", message });

for (const [name, db] of Object.entries({ knex, drizzle: drizzle(pool) })) {
  test(`${name}: the recipe applies concurrent copies once`, async (t) => {
    const recipe = await import(`./${name}.mjs`);
    t.after(() => recipe.db.destroy?.() ?? recipe.db.$client.end());
    await Promise.all([1, 2, 3].map(() => recipe.receive(JSON.stringify({ id: name, cents: 5 }))));
    assert.deepEqual(await effects(), [5]);

    // Only a commit waits for a standby, so one must precede a dead letter. The last query confirms it.
    const queries = t.mock.method(pg.Client.prototype, "query");
    await assert.rejects(recipe.receive(JSON.stringify({ id: name, cents: 6 })), { code: "CONFLICT" });
    assert.match(queries.mock.calls.at(-2).arguments[0].text, /^commit/i);
    await pool.query("UPDATE kvonce_inbox_messages SET state = 'pending' WHERE message_key = $1", [name]);
    await assert.rejects(recipe.receive(JSON.stringify({ id: name, cents: 5 })), { code: "UNCERTAIN" });
    assert.match(queries.mock.calls.at(-2).arguments[0].text, /^commit/i);
  });

  test(`${name}: the root object imports keys, and a transaction is rejected`, async () => {
    await db.transaction((tx) => assert.rejects(inbox.importKeys(tx, ["a"]), invalid(/commits each batch/)));
    assert.deepEqual(await inbox.importKeys(db, ["a", "b", "a"]), { imported: 2, found: 1, rejected: [] });
    assert.equal(await db.transaction((tx) => inbox.once(tx, "a", effect(1), { body: "any" })), null);
  });

  test(`${name}: a late call does not join the connection's next transaction`, async () => {
    const late = await db.transaction(async (tx) => [tx, ...(await tx.transaction(async (nested) => [nested]))]);
    await assert.rejects(db.transaction(async (tx) => late.push(tx) && assert.fail("undone")), /undone/);
    await db.transaction(async (next) => {
      for (const tx of late) {
        await assert.rejects(outbox.add(tx, { key: "late", topic: "t" }), invalid(/not in a transaction/));
        await assert.rejects(inbox.once(tx, "late", effect(1)), invalid(/not in a transaction/));
      }
      await outbox.add(next, { key: "next", topic: "t" });
    });
    assert.deepEqual(await column("SELECT event_key FROM builders_out_events"), ["next"]);
  });

  test(`${name}: a function that outlives its transaction does not abort the next one`, async () => {
    let call;
    const finish = await db.transaction(
      (tx) => new Promise((started) => (call = inbox.once(tx, "k", () => new Promise(started)))),
    );
    await db.transaction(async (next) => {
      finish();
      await assert.rejects(call, { code: "HANDLER_FAILED", outcome: "unknown" });
      await effect(1)(next);
    });
    assert.deepEqual(await effects(), [1]);
  });

  test(`${name}: an outbox warns once of unsafe durability settings`, async (t) => {
    const warnings = t.mock.method(process, "emitWarning", () => {});
    const count = () => warnings.mock.calls.filter((call) => /set fsync = on$/.test(call.arguments[0])).length;
    const uses = [(box) => box.check(db), (box) => db.transaction((tx) => box.add(tx, { key: "k", topic: "t" }))];
    for (const [i, use] of uses.entries()) {
      const box = new SqlOutbox("postgres", "events", { tablePrefix: "builders_out" });
      await Promise.all([use(box), use(box)]);
      assert.equal(count(), i + 1);
    }
  });

  test(`${name}: a key is undone with its effect`, async () => {
    const rolledBack = db.transaction((tx) => inbox.once(tx, "a", effect(1)).then(() => assert.fail("later")));
    await assert.rejects(rolledBack, /later/);
    await db.transaction(async (tx) => {
      await tx.transaction((nested) => inbox.once(nested, "a", effect(2)));
      await assert.rejects(inbox.once(tx, "b", effect("1 / 0")), /1 \/ 0/);
      await inbox.once(tx, "b", effect(3));
      assert.equal(await inbox.once(tx, "a", effect(4)), 2);
    });
    assert.deepEqual(await effects(), [2, 3]);
    assert.equal(await inbox.cleanup(db), 0);
  });

  test(`${name}: an event commits or rolls back with its transaction, even without await`, async () => {
    const add = (key) => (tx) => void outbox.add(tx, { key, topic: "t" });
    const addAndFail = async (tx) => add("undone")(tx) ?? assert.fail("later");
    await assert.rejects(db.transaction(addAndFail), /later/);
    await db.transaction(async (tx) => {
      await assert.rejects(inbox.once(tx, "k", addAndFail), /later/);
      await inbox.once(tx, "k", add("a"));
      add("b")(tx);
    });
    assert.throws(() => add("outside")(db), invalid(/not a transaction/));
    assert.deepEqual(await column("SELECT event_key FROM builders_out_events ORDER BY id"), ["a", "b"]);
  });

  test(`${name}: only an open transaction is accepted, by one call at a time`, async () => {
    await assert.rejects(inbox.once(db, "k", effect(1)), invalid(new RegExp(`${name} .* not a transaction`, "i")));
    const [ended] = await db.transaction(async (tx) => {
      const first = inbox.once(tx, "a", effect(1));
      await assert.rejects(inbox.once(tx, "b", effect(2)), invalid(/await it first/));
      return [tx, await first];
    });
    await assert.rejects(inbox.once(ended, "k", effect(3)), invalid(/not in a transaction/));
  });

  test(`${name}: a rejected Promise.all leaves nothing running after the rollback`, async () => {
    let calls;
    const both = db.transaction((tx) => Promise.all((calls = [1, 2].map((n) => inbox.once(tx, `${n}`, effect(n))))));
    await assert.rejects(both, invalid(/await it first/));
    await Promise.allSettled(calls);
    assert.deepEqual([await effects(), await column("SELECT state FROM builders_messages")], [[], []]);
  });
}

test("an unsupported driver is named", async () => {
  for (const [db, name] of [
    [Knex({ client: "mysql2" }), /^Knex's mysql2/],
    [drizzleProxy(assert.fail), /^Drizzle's PgRemote/],
    [{ query: assert.fail, escapeId: assert.fail }, /^mysql2/],
    [{ $queryRaw: assert.fail }, /^Prisma/],
    [new Map(), /^Map/],
  ]) {
    await assert.rejects(inbox.once(db, "k", assert.fail), invalid(name));
  }
});

test("drizzle: a transaction method that cannot be wrapped causes one warning", async (t) => {
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  const warnings = () => mock.calls.filter((call) => /version of Drizzle/.test(call.arguments[0])).length;
  await drizzle(pool).transaction(async (tx) => {
    await inbox.once(tx, "a", effect(1));
    assert.equal(warnings(), 0);
    const changed = { session: tx.session, rollback: tx.rollback };
    for (const key of "bc") await inbox.once(changed, key, () => effect(2)(tx));
  });
  assert.deepEqual([warnings(), await effects()], [1, [1, 2, 2]]);
});
