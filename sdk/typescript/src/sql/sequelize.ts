// Adapts a Sequelize 6 instance or transaction.

import { adapterOf, property, unsupported } from "./adapter.js";
import { runningEnclosingCalls } from "./overlap.js";
import { missingMember, warnOfMissingMember } from "./private-members.js";
import { markSeparate, type Origin, rejectStrayWrite, setOrigin } from "./stray-writes.js";
import type { SqlAdapter, SqlClient } from "./types.js";

interface Sequelize {
  constructor: { _cls?: { get(name: "transaction"): Transaction | null | undefined } };
  connectionManager: {
    getConnection(options: { useMaster: true }): Promise<SqlClient>;
    releaseConnection(connection: SqlClient): unknown;
  };
  getDialect(): string;
  query: (sql: string | { query: string }, options?: QueryOptions) => Promise<unknown>;
  transaction: (options?: QueryOptions, work?: (transaction: Transaction) => unknown) => Promise<unknown>;
}

interface QueryOptions {
  transaction?: Transaction | null | undefined;
}

interface Transaction {
  sequelize: Sequelize;
  connection: SqlClient;
  parent?: Transaction | null;
  finished?: string;
  _afterCommitHooks: unknown[];
  afterCommit(hook: () => void): void;
}

const STRAY_WRITE_REMEDY =
  "pass the function's transaction to findOrCreate and sequelize.transaction, " +
  "or pass transaction: null for a write that must be separate";

export function fromSequelize(db: unknown): SqlAdapter | undefined {
  if (property(db, "_afterCommitHooks")) return new SequelizeAdapter((db as Transaction).sequelize, db as Transaction);
  return property(db, "getQueryInterface") ? new SequelizeAdapter(db as Sequelize) : undefined;
}

class SequelizeAdapter implements SqlAdapter {
  readonly transaction: Transaction | undefined;

  constructor(
    readonly sequelize: Sequelize,
    readonly innermost?: Transaction,
  ) {
    if (sequelize.getDialect() !== "postgres") throw unsupported(`Sequelize's ${sequelize.getDialect()} dialect`);
    this.transaction = withParents(innermost).at(-1);
    if (!this.transaction) return;
    checkMembers(this.transaction);
    setOrigin(this.transaction, originOf(sequelize));
  }

  hasEnded(): boolean {
    return withParents(this.innermost).some(({ finished }) => finished);
  }

  async query(text: string, values?: unknown[]): ReturnType<SqlClient["query"]> {
    if (this.transaction) return this.transaction.connection.query(text, values);
    const connection = await this.sequelize.connectionManager.getConnection({ useMaster: true });
    try {
      return await connection.query(text, values);
    } finally {
      await this.sequelize.connectionManager.releaseConnection(connection);
    }
  }

  beforeHandler(): () => void {
    wrapMethods(this.sequelize);
    const kept = withParents(this.innermost).map(({ _afterCommitHooks: hooks }) => ({ hooks, count: hooks.length }));
    return () => {
      for (const { hooks, count } of kept) hooks.splice(count);
    };
  }
}

function originOf(sequelize: Sequelize): Origin {
  return { database: sequelize, remedy: STRAY_WRITE_REMEDY };
}

function withParents(transaction: Transaction | null | undefined): Transaction[] {
  return transaction ? [transaction, ...withParents(transaction.parent)] : [];
}

const checked = new WeakSet<Transaction>();

function checkMembers(transaction: Transaction): void {
  if (checked.has(transaction)) return;
  if (!("parent" in transaction)) {
    throw missingMember("Sequelize", "Transaction.parent", "reject the writes of a nested transaction");
  }
  checked.add(transaction);
  // Sequelize creates `finished` when the transaction ends, so only then can its absence be seen.
  transaction.afterCommit(() => {
    if (!transaction.finished) warnOfMissingMember("Sequelize", "Transaction.finished");
  });
}

const wrapped = new WeakSet<Sequelize>();

function wrapMethods(sequelize: Sequelize): void {
  if (wrapped.has(sequelize)) return;
  wrapped.add(sequelize);
  joinHandlersQueries(sequelize);
  observeSeparateTransactions(sequelize);
}

/**
 * Gives the handler's transaction to its queries that name none, as Sequelize's CLS option does. A hook
 * cannot do that, because it runs after the query has taken another connection.
 */
function joinHandlersQueries(sequelize: Sequelize): void {
  const original = sequelize.query;
  sequelize.query = async (sql, options) => {
    if (options?.transaction === null) return original.call(sequelize, sql, options);
    const text = typeof sql === "string" ? sql : sql.query;
    const named = options?.transaction ?? sequelize.constructor._cls?.get("transaction");
    const handler = enclosingHandler(sequelize);
    if (!handler) return original.call(sequelize, sql, options);
    const transaction = named ?? handler.innermost;
    rejectStrayWrite(originOf(sequelize), withParents(transaction).at(-1), text);
    return original.call(sequelize, sql, { ...options, transaction });
  };
}

/** Notices the option `transaction: null`, which findOrCreate also passes on to this method. */
function observeSeparateTransactions(sequelize: Sequelize): void {
  const original = sequelize.transaction;
  sequelize.transaction = async (...args) => {
    const [options, work] = args;
    if (options?.transaction !== null) return original.apply(sequelize, args);
    if (work) {
      return original.call(sequelize, options, (transaction) => {
        markSeparate(transaction);
        return work(transaction);
      });
    }
    const transaction = (await original.call(sequelize, options)) as Transaction;
    markSeparate(transaction);
    return transaction;
  };
}

function enclosingHandler(sequelize: Sequelize): SequelizeAdapter | undefined {
  return runningEnclosingCalls()
    .map(({ client }) => adapterOf(client))
    .filter((adapter) => adapter instanceof SequelizeAdapter)
    .findLast((adapter) => adapter.sequelize === sequelize);
}
