// Keeps a handler's writes off its node-postgres pool.
//
// A callback of node-postgres runs in the context of the code that opened or released the connection. If
// that was a handler, another request's write would look like the handler's. So the pool connects outside
// any handler, and its callbacks return to the context of their callers.

import { AsyncResource } from "node:async_hooks";

import { type Query, textOf } from "./handler-client.js";
import { outsideCalls } from "./overlap.js";
import { type Origin, rejectStrayWrite } from "./stray-writes.js";
import type { SqlClient, SqlPool } from "./types.js";

const guardedPools = new WeakSet<SqlPool>();

export function guardPool(pool: SqlPool, origin: Origin): void {
  if (guardedPools.has(pool)) return;
  guardedPools.add(pool);
  guardQueries(pool, origin);
  connectOutsideHandlers(pool);
}

function guardQueries(pool: SqlPool, origin: Origin): void {
  const send = pool.query.bind(pool) as (...args: unknown[]) => unknown;
  const query = (statement: Query, ...rest: unknown[]): unknown => {
    try {
      rejectStrayWrite(origin, undefined, textOf(statement));
    } catch (error) {
      return report(error as Error, rest.at(-1));
    }
    return send(statement, ...rest.map(keepContext));
  };
  pool.query = query as SqlClient["query"];
}

/** Throwing in a timer or in another callback would end the process, and the attempt fails anyway. */
function report(error: Error, callback: unknown): Promise<never> | undefined {
  if (typeof callback !== "function") return Promise.reject(error);
  process.nextTick(callback, error);
  return undefined;
}

/** The pool's own `query` also calls `connect`. */
function connectOutsideHandlers(pool: SqlPool): void {
  const connect = pool.connect.bind(pool) as (...args: unknown[]) => ReturnType<SqlPool["connect"]>;
  pool.connect = (...args: unknown[]) => {
    const boundArgs = args.map(keepContext);
    return outsideCalls(() => connect(...boundArgs));
  };
}

function keepContext(argument: unknown): unknown {
  return typeof argument === "function" ? AsyncResource.bind(argument as () => unknown) : argument;
}
