// Applies a message once with TypeORM. See docs/sql/typescript.md.
import { DataSource, EntitySchema } from "typeorm";
import { apply, setUp } from "./apply.mjs";

export const Debit = new EntitySchema({
  name: "debits",
  columns: { id: { type: Number, primary: true, generated: true }, payment: { type: String }, cents: { type: Number } },
});
export const db = await new DataSource({ type: "postgres", entities: [Debit], connectTimeoutMS: 60_000 }).initialize();
await setUp(db);

export const receive = (body) =>
  apply(db, body, async (manager, { id, cents }) => {
    await manager.getRepository(Debit).insert({ payment: id, cents });
  });
