// Adapts TypeORM's EntityManager, and the DataSource, QueryRunner or Repository that has one.

import { property, transactionEnded, unsupported } from "./adapter.js";
import { type Query, textOf } from "./handler-client.js";
import { failAttempts, isOutsideAttempt, type Origin, rejectStrayWrite, setOrigin } from "./stray-writes.js";
import type { SqlAdapter, SqlClient } from "./types.js";

/** TypeORM 1 renamed `connection`. */
type HasDataSource = { dataSource: DataSource } | { connection: DataSource };

type QueryRunner = HasDataSource & {
  isReleased: boolean;
  isTransactionActive: boolean;
  manager: EntityManager;
  connect(): Promise<SqlClient>;
  release(): Promise<void>;
};

interface DataSource {
  options: { type: string; cache?: boolean | { tableName?: string } };
  subscribers: object[];
  createQueryRunner(mode: "master"): QueryRunner;
}

type EntityManager = HasDataSource & { queryRunner?: QueryRunner };

export function fromTypeorm(db: unknown): SqlAdapter | undefined {
  const manager = [db, property(db, "manager")].find(isEntityManager);
  return manager && new TypeormAdapter(dataSourceOf(manager), manager.queryRunner);
}

function isEntityManager(value: unknown): value is EntityManager {
  const kind = property(value, "@instanceof");
  return typeof kind === "symbol" && Boolean(kind.description?.endsWith("EntityManager"));
}

function dataSourceOf(owner: HasDataSource): DataSource {
  return "dataSource" in owner ? owner.dataSource : owner.connection;
}

/** The transactions in which the inbox has rolled back a handler's changes. */
const partlyUndone = new WeakSet<QueryRunner>();
const warnedOfSubscribers = new WeakSet<DataSource>();

class TypeormAdapter implements SqlAdapter {
  constructor(
    readonly dataSource: DataSource,
    readonly transaction: QueryRunner | undefined,
  ) {
    if (dataSource.options.type !== "postgres") throw unsupported(`TypeORM's ${dataSource.options.type} driver`);
    if (transaction) setOrigin(transaction, originOf(dataSource));
  }

  hasEnded(): boolean {
    return this.transaction?.isReleased ?? false;
  }

  async query(text: string, values?: unknown[]): ReturnType<SqlClient["query"]> {
    const runner = this.transaction ?? this.dataSource.createQueryRunner("master");
    try {
      const connection = await runner.connect();
      if (runner.isReleased) throw transactionEnded();
      return await connection.query(text, values);
    } finally {
      if (!this.transaction) await runner.release();
    }
  }

  beforeHandler(): () => void {
    if (this.transaction) guardWrites(this.transaction);
    if (!this.dataSource.subscribers.includes(observer)) this.dataSource.subscribers.push(observer);
    return () => this.transaction && partlyUndone.add(this.transaction);
  }
}

const STRAY_WRITE_REMEDY =
  "use the function's manager, or manager.withRepository(repository), or let injected repositories " +
  "join the transaction with typeorm-transactional; if you already use it, write through dataSource.manager " +
  "with the default propagation (docs/sql/typescript.md#nestjs-with-typeorm); " +
  "use a second DataSource for a write that must be separate";

function originOf(dataSource: DataSource): Origin {
  return { database: dataSource, remedy: STRAY_WRITE_REMEDY };
}

/** A read with the option `cache` stores its result in a table. */
function isForCache({ options: { cache } }: DataSource, query: string): boolean {
  if (!cache) return false;
  const table = (cache === true ? undefined : cache.tableName) ?? "query-result-cache";
  return query.includes(`"${table}"`);
}

/** These methods of a manager wait for a connection to read or to begin a transaction before they write. */
const PERSISTING_METHODS = ["save", "remove", "softRemove", "recover"];
const guardedPrototypes = new WeakSet<object>();

/**
 * Wraps the public methods of all query runners and managers. A subscriber would not do, because it runs
 * after the wait for a connection, which never ends if the handlers hold them all.
 */
function guardWrites(runner: QueryRunner): void {
  const runners = Object.getPrototypeOf(runner) as object;
  if (guardedPrototypes.has(runners)) return;
  guardedPrototypes.add(runners);
  checkBefore(runners, "query", checkQuery);
  const managers = Object.getPrototypeOf(runner.manager) as object;
  for (const name of PERSISTING_METHODS) {
    checkBefore(managers, name, (manager: EntityManager) => {
      checkManager(manager, name);
    });
  }
}

function checkBefore(prototype: object, name: string, check: (self: never, firstArgument: never) => void): void {
  const original = Reflect.get(prototype, name) as (...args: unknown[]) => Promise<unknown>;
  Reflect.set(prototype, name, async function (this: never, ...args: [never, ...unknown[]]) {
    check(this, args[0]);
    return original.apply(this, args);
  });
}

function checkQuery(runner: QueryRunner, statement: Query): void {
  const query = textOf(statement);
  const dataSource = dataSourceOf(runner);
  if (!isForCache(dataSource, query)) rejectStrayWrite(originOf(dataSource), runner, query);
}

function checkManager(manager: EntityManager, method: string): void {
  const origin = originOf(dataSourceOf(manager));
  if (isOutsideAttempt(origin, manager.queryRunner)) throw failAttempts(origin, `with the method ${method}`);
}

/** A TypeORM subscriber that warns of what the inbox cannot undo. */
const observer = {
  afterTransactionRollback({ queryRunner }: { queryRunner: QueryRunner }): void {
    if (!queryRunner.isTransactionActive) partlyUndone.delete(queryRunner);
  },

  afterTransactionCommit({ queryRunner }: { queryRunner: QueryRunner }): void {
    if (queryRunner.isTransactionActive || !partlyUndone.delete(queryRunner)) return;
    const dataSource = dataSourceOf(queryRunner.manager);
    const isObserved = dataSource.subscribers.some((other) => other !== observer && "afterTransactionCommit" in other);
    if (!isObserved || warnedOfSubscribers.has(dataSource)) return;
    warnedOfSubscribers.add(dataSource);
    process.emitWarning(
      "a TypeORM subscriber saw a commit, but not that once had undone a function's changes; " +
        "roll back the transaction after the function fails, or publish events through the outbox",
      "KvonceWarning",
    );
  },
};
