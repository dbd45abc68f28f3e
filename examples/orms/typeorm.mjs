// Applies a message once with TypeORM. See docs/sql/typescript.md.
import { DataSource, EntitySchema } from "typeorm";
import { apply, inbox } from "./apply.mjs";

export const Debit = new EntitySchema({
  name: "debits",
  columns: { id: { type: Number, primary: true, generated: true }, payment: { type: String }, cents: { type: Number } },
});
export const db = await new DataSource({ type: "postgres", entities: [Debit], connectTimeoutMS: 60_000 }).initialize();
await inbox.createSchema(db);

export const receive = (body) =>
  apply((work) => db.transaction(work), body, async (manager, { id, cents }) => {
    await manager.getRepository(Debit).insert({ payment: id, cents });
  });
