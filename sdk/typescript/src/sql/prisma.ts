// Adapts a Prisma client or interactive transaction that uses @prisma/adapter-pg.

import { Buffer } from "node:buffer";

import { property, unsupported } from "./adapter.js";
import { warnOfMissingMember } from "./private-members.js";
import type { SqlAdapter, SqlClient } from "./types.js";

interface Prisma {
  $connect?: unknown;
  $queryRawUnsafe(text: string, ...values: unknown[]): Promise<object[]>;
  $executeRawUnsafe(text: string, ...values: unknown[]): Promise<number>;
}

/** A transaction's place among the nested ones that are open, which share the state. */
interface Scope {
  scopeId: string;
  scopeState: { stack: string[] };
}

const SCOPE = Symbol.for("prisma.client.transaction.scope_context");
const RETURNS_ROWS = /^\s*(SELECT|WITH)\b|\bRETURNING\b/i;
const SEVERAL_STATEMENTS = /;\s*\S/;

export function fromPrisma(db: unknown): SqlAdapter | undefined {
  if (!property(db, "$queryRaw")) return undefined;
  // Other drivers and named statements cannot run several statements in one query.
  const driver = property(db, "_engineConfig", "adapter");
  if (property(driver, "adapterName") !== "@prisma/adapter-pg") throw unsupported("Prisma without @prisma/adapter-pg");
  if (property(driver, "options", "statementNameGenerator")) throw unsupported("Prisma with statementNameGenerator");
  return new PrismaAdapter(db as Prisma);
}

class PrismaAdapter implements SqlAdapter {
  readonly transaction: object | undefined;
  readonly #scope: Scope | undefined;

  constructor(private readonly db: Prisma) {
    this.#scope = property(db, SCOPE, "scopeState") ? (property(db, SCOPE) as Scope) : undefined;
    this.transaction = db.$connect ? undefined : (this.#scope?.scopeState ?? db);
    if (this.transaction && !this.#scope) warnOfMissingMember("Prisma", "a transaction's scopeState");
  }

  hasEnded(): boolean {
    return this.#scope ? !this.#scope.scopeState.stack.includes(this.#scope.scopeId) : false;
  }

  /** Prisma returns either the rows or their number, and no rows for several statements. */
  async query(text: string, values: unknown[] = []): ReturnType<SqlClient["query"]> {
    if (!RETURNS_ROWS.test(text) || SEVERAL_STATEMENTS.test(text)) {
      return { rows: [], rowCount: await this.db.$executeRawUnsafe(text, ...values) };
    }
    const rows = await this.db.$queryRawUnsafe(text, ...values);
    return { rows: rows.map(toPostgresRow), rowCount: rows.length };
  }
}

function toPostgresRow(row: object): object {
  return Object.fromEntries(Object.entries(row).map(([name, value]) => [name, toPostgresValue(value)]));
}

function toPostgresValue(value: unknown): unknown {
  if (typeof value === "bigint") return value.toString();
  return value instanceof Uint8Array ? Buffer.from(value) : value;
}
