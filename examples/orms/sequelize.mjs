// Applies a message once with Sequelize. See docs/sql/typescript.md.
import { DataTypes, Sequelize } from "sequelize";
import { apply, inbox } from "./apply.mjs";

export const db = new Sequelize({ dialect: "postgres", host: process.env.PGHOST, logging: false });
export const Debit = db.define("debit", { payment: DataTypes.TEXT, cents: DataTypes.INTEGER }, { timestamps: false });
await inbox.createSchema(db);

export const receive = (body) =>
  apply((work) => db.transaction(work), body, async (transaction, { id, cents }) => {
    await Debit.create({ payment: id, cents }, { transaction });
  });
