// Applies a message once with Prisma. See docs/sql/typescript.md.
import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "./generated/client.js";
import { apply, setUp } from "./apply.mjs";

// Give this limit to your worker. The inbox cannot see Prisma's pool, and handlers that held all of its
// connections could not read through `db`.
export const concurrency = 10;
const adapter = new PrismaPg({ max: concurrency + 1, connectionTimeoutMillis: 30_000 });

// The timeout includes any wait for a concurrent duplicate. After it, Prisma rolls back with P2028.
export const db = new PrismaClient({ adapter, transactionOptions: { timeout: 60_000 } });
await setUp(db);

export const receive = (body) =>
  apply(db, body, async (tx, { id, cents }) => {
    await tx.debit.create({ data: { payment: id, cents } });
  });
