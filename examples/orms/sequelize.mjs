// Applies a message once with Sequelize. See docs/sql/typescript.md.
import { DataTypes, Sequelize } from "sequelize";
import { apply, setUp } from "./apply.mjs";

const { PGHOST, PGPORT = 5432 } = process.env; // Sequelize has its own defaults for these two.
export const db = new Sequelize({ dialect: "postgres", host: PGHOST, port: Number(PGPORT), logging: false });
export const Debit = db.define("debit", { payment: DataTypes.TEXT, cents: DataTypes.INTEGER }, { timestamps: false });
await setUp(db);

export const receive = (body) =>
  apply(db, body, async (transaction, { id, cents }) => {
    await Debit.create({ payment: id, cents }, { transaction });
  });
