// Applies a message once with Knex. See docs/sql/typescript.md.
// The inbox's own statements do not appear in Knex's query log.
import knex from "knex";
import { apply, setUp } from "./apply.mjs";

export const db = knex({ client: "pg", connection: {} }); // reads the PG* environment variables
await setUp(db);

export const receive = (body) =>
  apply(db, body, async (tx, { id, cents }) => {
    await tx("debits").insert({ payment: id, cents });
  });
