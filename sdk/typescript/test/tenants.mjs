// Tests of the option `schema`. TestSQLOutbox in sdk/conformance starts PostgreSQL and runs this file.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { SqlInbox, SqlOutbox } from "kvonce";
import pg from "pg";

let warnings = "";
process.emitWarning = (text) => (warnings += text);
const pools = [];
after(() => Promise.all(pools.map((pool) => pool.end())));

const invalid = (text) => ({ name: "InvalidArgumentError", message: new RegExp(text) });

/** Returns a pool whose connections use a new schema. */
async function createSchema(name, tables) {
  const pool = new pg.Pool({ options: `-c search_path="${name}"` });
  pools.push(pool);
  await pool.query(`CREATE SCHEMA "${name}"`);
  await tables?.createSchema(pool);
  return pool;
}

async function transaction(pool, work) {
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    return await work(client);
  } finally {
    await client.query("COMMIT");
    client.release();
  }
}

async function relayUntil(outbox, pool, condition) {
  const stop = new AbortController();
  const relay = outbox.relay(pool, () => Promise.resolve(), { signal: stop.signal });
  try {
    for (const deadline = Date.now() + 60_000; !(await condition()); await setTimeout(20)) {
      assert.ok(Date.now() < deadline, String(condition));
    }
  } finally {
    stop.abort();
    await relay;
  }
}

test("an outbox with a schema serves all tenants", async () => {
  const schema = "Shared-kvonce_outbox";
  const [own, shared] = [{}, { schema }].map((options) => new SqlOutbox("postgres", "events", options));
  const [tenant, empty] = [await createSchema("tenant", own), await createSchema("empty")];
  await createSchema(schema);
  await shared.createSchema(tenant);
  await transaction(tenant, async (client) => {
    await shared.add(client, { key: "a", topic: "t" });
    await shared.createSchema(empty); // It must find the tables, or it would wait for this transaction.
  });
  assert.deepEqual([(await own.status(tenant)).events, (await shared.status(tenant)).events], [0, 1]);
  await assert.rejects(own.relay(empty, assert.fail), invalid("option schema"));
  await relayUntil(shared, empty, async () => (await shared.status(empty)).events === 0);
});

test("a relay warns of unrelayed events in other schemas", async () => {
  const outbox = new SqlOutbox("postgres", "événements", { tablePrefix: "search" });
  const schemas = {};
  for (const name of ["s_broken", "s_forgotten", "s_locked", "s_own"]) {
    const pool = (schemas[name] = await createSchema(name, outbox));
    await transaction(pool, (client) => outbox.add(client, { key: "a", topic: "t" }));
    await pool.query("UPDATE search_events SET created_at = created_at - 60000");
  }
  await schemas.s_broken.query("DROP TABLE search_relays");
  warnings = ""; // Creating the tables warns with the names of other schemas too.
  await transaction(schemas.s_locked, async (client) => {
    await client.query("LOCK TABLE search_events");
    const drained = async () => (await outbox.status(schemas.s_own)).events === 0;
    await relayUntil(outbox, schemas.s_own, async () => warnings.includes("s_forgotten") && (await drained()));
  });
  assert.match(warnings, /run a relay for each schema/);
  assert.doesNotMatch(warnings, /s_broken|s_locked|s_own/);
});

test("missing tables are found in another schema", async () => {
  for (const [tablePrefix, Tables] of Object.entries({ m_in: SqlInbox, m_out: SqlOutbox })) {
    const tables = new Tables("postgres", "debits", { tablePrefix });
    const [own, found] = [await createSchema(`${tablePrefix}_own`), `exist in schema ${tablePrefix}_app;`];
    await assert.rejects(tables.check(own), invalid("create the tables"));
    await createSchema(`${tablePrefix}_app`, tables);
    await transaction(own, (client) => assert.rejects(tables.check(client), invalid(`${found}.* option schema`)));
    assert.ok(!warnings.includes(found));
    // New tables would also hide those that are later on the search path.
    await transaction(own, async (client) => {
      await client.query(`SET LOCAL search_path = ${tablePrefix}_own, ${tablePrefix}_app`);
      await tables.check(client);
      await tables.createSchema(client);
    });
    assert.ok(warnings.includes(found));
  }
});

test("an inbox with a schema does not forget keys", async () => {
  const [own, shared] = [{}, { schema: "k_shared" }].map((options) => new SqlInbox("postgres", "debits", options));
  const tenant = await createSchema("k_tenant", own);
  await createSchema("k_shared", own);
  const once = (inbox, result) => transaction(tenant, (client) => inbox.once(client, "a", () => result));
  await once(own, "first");
  for (const call of [() => shared.check(tenant), () => shared.cleanup(tenant), () => once(shared, "second")]) {
    await assert.rejects(call, invalid("has keys in schema k_tenant"));
  }
  await tenant.query("INSERT INTO k_shared.kvonce_inbox_messages SELECT * FROM kvonce_inbox_messages");
  await tenant.query("DELETE FROM kvonce_inbox_messages");
  assert.equal(await once(shared, "second"), "first");
});

test("an inbox with a schema ignores expired keys, and keeps no locks", async () => {
  const inbox = (schema) => new SqlInbox("postgres", "debits", { tablePrefix: "moved", schema });
  const [tenant, shared] = [await createSchema("m_tenant", inbox()), await createSchema("m_shared", inbox())];
  await transaction(tenant, (client) => inbox().once(client, "a", () => "first"));
  await tenant.query("UPDATE moved_messages SET expires_at = 0");
  await inbox("m_shared").check(shared);
  await transaction(shared, async (client) => {
    await inbox("m_shared").once(client, "b", () => "second");
    await transaction(tenant, (other) => other.query("LOCK TABLE moved_messages NOWAIT"));
  });
});

test("an inbox in the only schema does not search for keys", async () => {
  const inbox = new SqlInbox("postgres", "debits", { tablePrefix: "single", schema: "single" });
  const pool = await createSchema("single", inbox);
  await pool.query("ALTER TABLE single_messages ALTER consumer TYPE text"); // A search would fail.
  await inbox.check(pool);
});

test("an invalid schema is rejected", () => {
  for (const schema of ['a"b', "", "x".repeat(64), 1]) {
    assert.throws(() => new SqlInbox("postgres", "name", { schema }), invalid("schema must"));
    assert.throws(() => new SqlOutbox("postgres", "name", { schema }), invalid("schema must"));
  }
});
