// Applies a message once with Prisma. See docs/sql/typescript.md.
import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "./generated/client.js";
import { apply, inbox } from "./apply.mjs";

export const db = new PrismaClient({ adapter: new PrismaPg({}) });
await inbox.createSchema(db);

export const receive = (body) =>
  apply((work) => db.$transaction(work, { timeout: 60_000 }), body, async (tx, { id, cents }) => {
    await tx.debit.create({ data: { payment: id, cents } });
  });
