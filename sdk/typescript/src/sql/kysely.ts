// Adapts a Kysely instance or transaction.

import { property, transactionEnded, unsupported } from "./adapter.js";
import { overlapError, runningCallsOf } from "./overlap.js";
import type { SqlAdapter, SqlClient } from "./types.js";

interface Connection {
  executeQuery(query: object): Promise<{ rows: object[]; numAffectedRows?: bigint }>;
}

interface ConnectionProvider {
  provideConnection<T>(use: (connection: Connection) => Promise<T>): Promise<T>;
}

interface Executor extends ConnectionProvider {
  adapter: { supportsReturning: boolean; supportsTransactionalDdl: boolean };
  executeQuery(query: object): Promise<unknown>;
  withConnectionProvider(provider: ConnectionProvider): Executor;
}

interface Kysely {
  isTransaction: boolean;
  getExecutor(): Executor;
}

export function fromKysely(db: unknown): SqlAdapter | undefined {
  return property(db, "selectFrom") && property(db, "getExecutor") ? new KyselyAdapter(db as Kysely) : undefined;
}

/** The object through which each connection's outermost call runs. */
const owners = new WeakMap<Connection, Kysely>();

class KyselyAdapter implements SqlAdapter {
  readonly transaction: Kysely | undefined;

  constructor(private readonly db: Kysely) {
    // Of Kysely's dialects, only PostgreSQL has both. A bundler can change the names of their classes.
    const { supportsReturning, supportsTransactionalDdl } = db.getExecutor().adapter;
    if (!supportsReturning || !supportsTransactionalDdl) throw unsupported("This Kysely dialect");
    this.transaction = db.isTransaction ? db : undefined;
    if (this.transaction) warnIfUnguarded(db.getExecutor());
  }

  hasEnded(): boolean {
    return this.transaction ? refusesQueries(this.transaction) : false;
  }

  /** Uses the connection directly, because plugins can rename columns and replace values. */
  async query(sql: string, parameters: unknown[] = []): ReturnType<SqlClient["query"]> {
    const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
    const progress = { connected: false };
    try {
      const { rows, numAffectedRows } = await this.db.getExecutor().provideConnection(async (connection) => {
        progress.connected = true;
        if (this.transaction) takeOver(connection, this.transaction);
        return connection.executeQuery({ sql, parameters, query, queryId: { queryId: "kvonce" } });
      });
      return { rows, rowCount: Number(numAffectedRows ?? rows.length) };
    } catch (error) {
      throw this.transaction && !progress.connected ? transactionEnded(error) : error;
    }
  }
}

/** `withSchema` and `withPlugin` return new objects, and only the connection shows that they overlap. */
function takeOver(connection: Connection, transaction: Kysely): void {
  const owner = owners.get(connection) ?? transaction;
  const calls = owner === transaction ? [] : runningCallsOf(owner);
  if (calls.length === 0 || refusesQueries(owner)) owners.set(connection, transaction);
  else if (calls.some(({ encloses }) => !encloses)) throw overlapError();
}

/** Kysely reports the end only by throwing, from a method that depends on its version. This sends nothing. */
function refusesQueries(transaction: Kysely): boolean {
  const never = () => new Promise<never>(() => undefined);
  const detached = transaction.getExecutor().withConnectionProvider({ provideConnection: never });
  try {
    for (const probe of [detached.provideConnection(never), detached.executeQuery({})]) probe.catch(() => undefined);
    return false;
  } catch {
    return true;
  }
}

let warnedOfVersion = false;

/** The executor that guards a transaction has no base class, unlike the ordinary one. */
function warnIfUnguarded(executor: Executor): void {
  if (warnedOfVersion || Object.getPrototypeOf(executor.constructor) === Function.prototype) return;
  warnedOfVersion = true;
  const problem = "a call that outlives its transaction can join another one, because Kysely does not report the end";
  process.emitWarning(`${problem}; upgrade Kysely to 0.28.17 or later`, "KvonceWarning");
}
