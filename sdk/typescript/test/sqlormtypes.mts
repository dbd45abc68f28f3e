// Tests of the types with each ORM. TestSQLDrivers compiles this file and the code in the guide.

import { inTransaction, type SqlInbox, type SqlOutbox } from "kvonce";
import type { Kysely } from "kysely";
import type { Sequelize, Transaction } from "sequelize";
import type { DataSource, EntityManager } from "typeorm";

import type { PrismaClient } from "./generated/client.js";

declare const inbox: SqlInbox;
declare const outbox: SqlOutbox;
declare const typeorm: DataSource;
declare const sequelize: Sequelize;
declare const kysely: Kysely<{ debits: { cents: number } }>;
declare const prisma: PrismaClient;
const event = { key: "k", topic: "t" };

for (const db of [typeorm, typeorm.manager, sequelize, kysely, prisma]) {
  await Promise.all([inbox.createSchema(db), inbox.check(db), inbox.cleanup(db), outbox.status(db)]);
}

await typeorm.transaction((tx) => inbox.once(tx, "k", (same) => outbox.add(same satisfies EntityManager, event)));
await inbox.once(typeorm.createQueryRunner(), "k", (runner) => runner.isTransactionActive);
await sequelize.transaction((tx) => inbox.once(tx, "k", (same) => outbox.add(same satisfies Transaction, event)));
await kysely.transaction().execute(async (tx) => {
  const rows = await inbox.once(tx, "k", (same) => same.selectFrom("debits").selectAll().execute());
  rows satisfies { cents: number }[];
  await outbox.add(tx, event);
});
await prisma.$transaction(async (tx) => {
  (await inbox.once(tx, "k", (same) => same.debit.count())) satisfies number;
  await outbox.add(tx, event);
});

(await inTransaction(typeorm, (tx) => inbox.once(tx, "k", () => tx.count("debits")))) satisfies number;
await inTransaction(typeorm.manager, (tx) => outbox.add(tx satisfies EntityManager, event));
await inTransaction(sequelize, (tx) => outbox.add(tx satisfies Transaction, event));
(await inTransaction(kysely, (tx) => tx.selectFrom("debits").selectAll().execute())) satisfies { cents: number }[];
await inTransaction(kysely, (tx) => outbox.add(tx, event));
(await inTransaction(prisma, (tx) => inbox.once(tx, "k", () => tx.debit.count()))) satisfies number;
await inTransaction(
  (work) => typeorm.transaction("SERIALIZABLE", work),
  (tx: EntityManager) => outbox.add(tx, event),
);
// @ts-expect-error The transaction has only the client's models.
await inTransaction(prisma, (tx) => tx.credit.count());
// @ts-expect-error The transaction has only the instance's tables.
await inTransaction(kysely, (tx) => tx.selectFrom("credits").execute());

// @ts-expect-error A Kysely instance is not a transaction.
await inbox.once(kysely, "k", () => null);
// @ts-expect-error A Prisma client is not a transaction.
await inbox.once(prisma, "k", () => null);
