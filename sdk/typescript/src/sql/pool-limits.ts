// Finds the size of the pool behind a database or a transaction. Kysely and Prisma hide theirs.

import { property } from "./adapter.js";

export interface PoolLimits {
  /** An object that is the same for all users of the pool. */
  pool: object;
  size: number;
  /** How long the pool lets a caller wait for a connection. */
  timeoutMs: number;
}

interface PostgresPool {
  options: { max: number; connectionTimeoutMillis?: number };
}

interface KnexConfig {
  connectionPool?: unknown;
  pool?: { max?: number; acquireTimeoutMillis?: number };
  acquireConnectionTimeout?: number;
}

interface SequelizeConfig {
  pool?: { max?: number; acquire?: number };
}

// The documented defaults of these libraries, which their settings do not show.
const KNEX_SIZE = 10;
const SEQUELIZE_SIZE = 5;
const TIMEOUT_MS = 60_000;

export function poolLimitsOf(db: unknown): PoolLimits | undefined {
  return ofNodePostgres(db) ?? ofDrizzle(db) ?? ofTypeorm(db) ?? ofKnex(db) ?? ofSequelize(db);
}

function ofNodePostgres(db: unknown): PoolLimits | undefined {
  if (property(db, "totalCount") === undefined || !property(db, "options", "max")) return undefined;
  const pool = db as PostgresPool;
  return toLimits(pool, pool.options.max, pool.options.connectionTimeoutMillis ?? 0);
}

function ofDrizzle(db: unknown): PoolLimits | undefined {
  return ofNodePostgres(property(db, "$client"));
}

/** TypeORM 1 renamed a manager's `connection`. */
function ofTypeorm(db: unknown): PoolLimits | undefined {
  const dataSource = property(db, "dataSource") ?? property(db, "connection") ?? db;
  return ofNodePostgres(property(dataSource, "driver", "master"));
}

function ofKnex(db: unknown): PoolLimits | undefined {
  const config = property(db, "client", "config") as KnexConfig | undefined;
  if (typeof db !== "function" || !config) return undefined;
  if (config.connectionPool) return ofNodePostgres(config.connectionPool);
  const timeoutMs = config.acquireConnectionTimeout ?? config.pool?.acquireTimeoutMillis ?? TIMEOUT_MS;
  return toLimits(config, config.pool?.max ?? KNEX_SIZE, timeoutMs);
}

function ofSequelize(db: unknown): PoolLimits | undefined {
  const sequelize = property(db, "sequelize") ?? db;
  if (typeof property(sequelize, "getQueryInterface") !== "function") return undefined;
  const config = property(sequelize, "config") as SequelizeConfig;
  return toLimits(config, config.pool?.max ?? SEQUELIZE_SIZE, config.pool?.acquire ?? TIMEOUT_MS);
}

/** node-postgres also accepts the text of an environment variable, and a timeout of 0 means none. */
function toLimits(pool: object, size: unknown, timeoutMs: unknown): PoolLimits {
  return { pool, size: Number(size), timeoutMs: Number(timeoutMs) > 0 ? Number(timeoutMs) : Infinity };
}
