// Adapts a Kysely instance or transaction.

import { property, type SqlAdapter, transactionEnded, unsupported } from "./sqladapter.js";
import type { SqlClient } from "./sqlclient.js";
import { overlapError, runningCallsOf } from "./sqloverlap.js";

interface Connection {
  executeQuery(query: object): Promise<{ rows: object[]; numAffectedRows?: bigint }>;
}

interface Kysely {
  isTransaction: boolean;
  getExecutor(): {
    adapter: { supportsReturning: boolean; supportsTransactionalDdl: boolean };
    provideConnection<T>(use: (connection: Connection) => Promise<T>): Promise<T>;
  };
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
  }

  /** Kysely reports the end only by refusing its connection, which `query` notices. */
  hasEnded(): boolean {
    return false;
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
  if (calls.length === 0 || refusesConnection(owner)) owners.set(connection, transaction);
  else if (calls.some(({ encloses }) => !encloses)) throw overlapError();
}

function refusesConnection(transaction: Kysely): boolean {
  try {
    const probe = transaction.getExecutor().provideConnection(() => Promise.resolve());
    probe.catch(() => undefined);
    return false;
  } catch {
    return true;
  }
}
