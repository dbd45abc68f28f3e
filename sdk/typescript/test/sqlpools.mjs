// Tests of handlers that need a second connection from their pool. TestSQLDrivers in sdk/conformance
// starts PostgreSQL, and runs this file next to the code in the guide.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { PrismaPg } from "@prisma/adapter-pg";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import knex from "knex";
import { inTransaction, SqlConsumer, SqlInbox } from "kvonce";
import pg from "pg";
import { Sequelize } from "sequelize";
import { DataSource } from "typeorm";

import { PrismaClient } from "./generated/client.js";
import * as prismaRecipe from "./prisma.mjs";

const PATIENCE_MS = 60_000;
const inbox = new SqlInbox("postgres", "payments", { tablePrefix: "pools" });
await inbox.createSchema(prismaRecipe.db);
after(() => prismaRecipe.db.$disconnect());

/** Each returns a root object, a consumer's second argument, a read outside the transaction, and a cleanup. */
const LIBRARIES = {
  pg(max, timeoutMs) {
    const root = new pg.Pool({ max, connectionTimeoutMillis: timeoutMs });
    return { root, source: root, read: () => root.query("SELECT 1"), close: () => root.end() };
  },
  drizzle(max, timeoutMs) {
    const pool = new pg.Pool({ max, connectionTimeoutMillis: timeoutMs });
    const root = drizzle(pool);
    return { root, source: pool, read: () => root.execute(sql`SELECT 1`), close: () => pool.end() };
  },
  knex(max, timeoutMs) {
    const pool = { min: 0, max };
    const root = knex({ client: "pg", connection: {}, pool, acquireConnectionTimeout: timeoutMs, log: { warn() {} } });
    const source = (work) => root.transaction(work);
    return { root, source, read: () => root.raw("SELECT 1"), close: () => root.destroy() };
  },
  async typeorm(max, timeoutMs) {
    const root = await new DataSource({ type: "postgres", poolSize: max, connectTimeoutMS: timeoutMs }).initialize();
    const source = (work) => root.transaction(work);
    return { root, source, read: () => root.query("SELECT 1"), close: () => root.destroy() };
  },
  sequelize(max, timeoutMs) {
    const pool = { max, acquire: timeoutMs };
    const root = new Sequelize({ dialect: "postgres", host: process.env.PGHOST, pool, logging: false });
    const source = (work) => root.transaction(work);
    return { root, source, read: () => root.query("SELECT 1", { transaction: null }), close: () => root.close() };
  },
};

function openPrisma(max, timeoutMs) {
  const root = new PrismaClient({ adapter: new PrismaPg({ max, connectionTimeoutMillis: timeoutMs }) });
  const source = (work) => root.$transaction(work, { maxWait: PATIENCE_MS, timeout: PATIENCE_MS });
  return { root, source, read: () => root.debit.count(), close: () => root.$disconnect() };
}

async function open(t, library, max, timeoutMs = PATIENCE_MS) {
  const db = await library(max, timeoutMs);
  t.after(db.close);
  return db;
}

async function until(condition) {
  const deadline = performance.now() + PATIENCE_MS;
  while (!(await condition())) {
    assert.ok(performance.now() < deadline, `timed out waiting for ${condition}`);
    await setTimeout(10);
  }
}

function newConsumer(source, handler, options) {
  const logger = { warn() {}, error() {} };
  return new SqlConsumer(inbox, source, { key: ({ body }) => body, handler, logger, ...options });
}

const attempt = (source, handler) => newConsumer(source, handler).attempt({ body: randomUUID() });
const receive = (db, handler) => inTransaction(db, (tx) => inbox.once(tx, randomUUID(), handler));
const repeat = (count, work) => Promise.all(Array.from({ length: count }, work));

/** Returns a handler that calls `then` once `count` handlers have started, and the most that ran at once. */
function together(count, then) {
  const handlers = { started: 0, running: 0, peak: 0 };
  async function handler() {
    handlers.started++;
    handlers.running++;
    handlers.peak = Math.max(handlers.peak, handlers.running);
    await until(() => handlers.started >= count);
    await then();
    handlers.running--;
  }
  return { handler, peak: () => handlers.peak };
}

/** Repeats an attempt whose short timeout has expired before the handler, as on a busy machine. */
async function attemptUntilHandled(source, handle, options) {
  let runs = 0;
  const handler = () => {
    runs++;
    return handle();
  };
  const consumer = newConsumer(source, handler, options);
  const message = { body: randomUUID() };
  return async () => {
    const earlierRuns = runs;
    let decision;
    await until(async () => {
      decision = await consumer.attempt(message);
      return runs > earlierRuns;
    });
    return decision;
  };
}

for (const [name, library] of Object.entries(LIBRARIES)) {
  test(`${name}: the handlers of all consumers leave one connection free`, async (t) => {
    const { source, read } = await open(t, library, 3);
    const { handler, peak } = together(2, read);
    const decisions = await repeat(8, () => attempt(source, handler));
    assert.deepEqual([decisions.map(({ status }) => status), peak()], [Array(8).fill("applied"), 2]);
  });

  test(`${name}: inTransaction shares that limit`, async (t) => {
    const { root, source, read } = await open(t, library, 3);
    const { handler, peak } = together(2, read);
    await repeat(8, (_, n) => receive(n % 2 ? root : source, handler));
    assert.equal(peak(), 2);
  });

  test(`${name}: a pool of one connection works`, async (t) => {
    const { source } = await open(t, library, 1);
    const decisions = await repeat(2, () => attempt(source, () => undefined));
    assert.deepEqual(decisions.map(({ status }) => status), ["applied", "applied"]);
  });

  test(`${name}: a handler's own inTransaction gets the free connection`, async (t) => {
    const { root, source } = await open(t, library, 2);
    const { status } = await attempt(source, () => inTransaction(root, () => undefined));
    assert.equal(status, "applied");
  });

  test(`${name}: a failed transaction makes way for the next`, async (t) => {
    const { source } = await open(t, library, 2);
    await repeat(3, () => assert.rejects(receive(source, () => assert.fail("undone")), /undone/));
  });
}

for (const [name, library] of Object.entries({ ...LIBRARIES, prisma: openPrisma })) {
  test(`${name}: a handler's timeout for a connection is transient`, async (t) => {
    const { source, read } = await open(t, library, 1, 2000);
    const wrap = (cause) => Promise.reject(new Error("cannot read the rate", { cause }));
    let timeout;
    const handle = () => (timeout ??= read().then(assert.fail, wrap)); // One real wait is enough.
    const next = await attemptUntilHandled(source, handle, { maxAttempts: 1 });
    for (let repeats = 0; repeats < 10; repeats++) assert.equal((await next()).status, "waiting");
    await until(async () => (await next()).status === "dead_letter");
  });
}

test("a handler's timeout for a transaction of Prisma is transient", async (t) => {
  const { root, source } = await open(t, openPrisma, 1);
  const { status, error } = await attempt(source, () => root.$transaction(assert.fail, { maxWait: 1 }));
  assert.deepEqual([status, error.code], ["waiting", "P2028"]);
});

test("the timeout of Prisma's own transaction counts", async (t) => {
  const { root } = await open(t, openPrisma, 2);
  const source = (work) => root.$transaction(work, { maxWait: PATIENCE_MS, timeout: 2000 });
  const next = await attemptUntilHandled(source, () => setTimeout(2100));
  assert.equal((await next()).status, "failed");
});

test("Prisma's recipe has a connection for the reads of its concurrent handlers", async () => {
  const { db, concurrency } = prismaRecipe;
  const source = (work) => db.$transaction(work, { maxWait: PATIENCE_MS });
  const { handler } = together(concurrency, () => db.$queryRaw`SELECT 1`);
  const decisions = await repeat(concurrency, () => attempt(source, handler));
  assert.deepEqual(decisions.map(({ status }) => status), Array(concurrency).fill("applied"));
});

test("a pool's limits can come from environment variables", async (t) => {
  const { source, read } = await open(t, LIBRARIES.pg, "3", `${PATIENCE_MS}`);
  const { handler, peak } = together(2, read);
  await repeat(8, () => receive(source, handler));
  assert.equal(peak(), 2);
});

test("the wait for a turn ends with the pool's timeout", async (t) => {
  const { root } = await open(t, LIBRARIES.pg, 2);
  let finish;
  const running = receive(root, () => new Promise((resolve) => (finish = resolve)));
  await until(() => finish);
  root.options.connectionTimeoutMillis = 1;
  const error = await receive(root, () => undefined).catch((rejection) => rejection);
  root.options.connectionTimeoutMillis = PATIENCE_MS;
  finish();
  await running;
  assert.deepEqual([error?.code, error?.outcome], ["UNAVAILABLE", "not_applied"]);
  await receive(root, () => undefined);
});
