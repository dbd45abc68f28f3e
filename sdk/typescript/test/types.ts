// Tests of the public types. `npm run lint` compiles this file; nothing runs it.

import { type Client, type ClusterConsumer, inTransaction, limitReads } from "kvonce";
import type { SqlConsumer, SqlInbox, SqlOutbox } from "kvonce";
import { processor } from "kvonce/bullmq";
import { idempotent } from "kvonce/express";
import type { Express, Request } from "express";
import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import type { Knex } from "knex";
import type pg from "pg";

interface Tree {
  at: Date;
  size: bigint;
  children: Tree[];
}
type Nested = string | bigint | Nested[];

export async function resultsHaveTheirStoredTypes(client: Client, tree: Tree, nested: Nested) {
  const once = <T>(value: T) => client.once("c", "k", async () => value);
  (await client.once("c", "k", () => {})) satisfies null;
  (await once<string | undefined>("a")) satisfies string | null;
  (await once<[Date, number]>([new Date(), 1])) satisfies [string, number];
  (await once(tree)).children[0]?.at satisfies string | undefined;
  (await once(nested)) satisfies string | number | bigint | unknown[];
  // @ts-expect-error A small bigint is returned as a number.
  (await once(tree)).size satisfies bigint;
}

export async function aSerializerKeepsTheType(client: Client) {
  const serializer = { encode: (at: Date) => at.toISOString(), decode: (bytes: Uint8Array) => new Date(bytes.length) };
  (await client.once("c", "k", async () => new Date(), { serializer })) satisfies Date;
  (await client.handle("c", "k", () => new Date(), { serializer })).result satisfies Date;
  (await client.handle("c", "k", () => new Date())).result satisfies string;
}

export async function mistakesDoNotCompile(client: Client) {
  // @ts-expect-error A listing of keys has no values.
  for await (const key of client.list({ keysOnly: true })) console.log(key.value);
  // @ts-expect-error A refresh needs a TTL.
  await client.txn({ then: [{ refresh: { key: "k" } }] });
  // @ts-expect-error A comparison needs a target.
  await client.txn({ compare: [{ key: "k" }] });
}

export async function onlyAClientCanBeInATransaction(inbox: SqlInbox, pool: pg.Pool, client: pg.Client) {
  (await inbox.once(client, "k", () => new Date())) satisfies string;
  (await inbox.once(await pool.connect(), "k", (db) => db.escapeLiteral("a"))) satisfies string;
  (await inbox.cleanup(pool)) satisfies number;
  // @ts-expect-error A pool runs each query on any of its connections.
  await inbox.once(pool, "k", () => null);
}

export async function buildersPassTheirTransactions(inbox: SqlInbox, knex: Knex, drizzle: NodePgDatabase) {
  (await knex.transaction((tx) => inbox.once(tx, "k", (db) => db.isCompleted()))) satisfies boolean;
  await drizzle.transaction((tx) => inbox.once(tx, "k", (db) => db.execute("SELECT 1").then(() => null)));
  await Promise.all([inbox.check(knex), inbox.check(drizzle)]);
  // @ts-expect-error A Knex instance is not a transaction.
  await inbox.once(knex, "k", () => null);
  // @ts-expect-error A Drizzle database is not a transaction.
  await inbox.once(drizzle, "k", () => null);
}

export async function inTransactionInfersTheTransaction(pool: pg.Pool, knex: Knex, drizzle: NodePgDatabase) {
  (await inTransaction(pool, (client) => client.escapeLiteral("a"))) satisfies string;
  (await inTransaction(knex, (tx) => tx.isCompleted())) satisfies boolean;
  await inTransaction(drizzle, (tx) => tx.rollback());
  // @ts-expect-error A client is not a pool.
  await inTransaction(await pool.connect(), () => null);
  // @ts-expect-error A transaction is not a root object.
  await drizzle.transaction((tx) => inTransaction(tx, () => null));
}

export async function theOutboxFitsNodePostgres(outbox: SqlOutbox, pool: pg.Pool, tx: Knex.Transaction) {
  await outbox.relay(pool, ({ topic, body, allHeaders }, signal) => fetch(topic, { body, headers: allHeaders, signal }));
  for (const transaction of [tx, await pool.connect()]) await outbox.add(transaction, { key: "k", topic: "t" });
  // @ts-expect-error A pool is not a transaction.
  await outbox.add(pool, { key: "k", topic: "t" });
}

export function limitReadsFitsNodePostgres(): pg.PoolConfig {
  return { stream: limitReads(60_000) };
}

export function jobNamesCanUseDifferentStores(debit: SqlConsumer<pg.PoolClient>, refund: ClusterConsumer) {
  return [processor(debit), processor({ debit, refund })];
}

export function middlewareFitsExpress(client: Client, app: Express) {
  app.use(idempotent({ client, service: "s", principal: (req: Request) => req.get("X-User") ?? "" }));
  // @ts-expect-error A missing principal must not become a shared one.
  idempotent({ client, service: "s", principal: (req: Request) => req.get("X-User") });
}
