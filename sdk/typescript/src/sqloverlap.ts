// Rejects calls that overlap a `once` call on the same client. Savepoints form a stack, so that call's
// rollback would silently undo their work.

import { AsyncLocalStorage } from "node:async_hooks";
import { setTimeout } from "node:timers/promises";

import { invalid } from "./errors.js";
import { connectionOf, type SqlClient } from "./sqlclient.js";

const OVERLAP_MS = 30_000;

interface Call {
  result?: Promise<unknown>;
}

const runningCalls = new WeakMap<SqlClient, Set<Call>>();
/** The calls that the current code runs within. */
const enclosingCalls = new AsyncLocalStorage<Call[]>();

/** Runs `work` at once, unless the client is in use by a call that does not enclose this one. */
export async function unlessBusy<T>(client: SqlClient, work: () => Promise<T>): Promise<T> {
  const running = runningCalls.get(connectionOf(client)) ?? [];
  const other = [...running].find((call) => !enclosingCalls.getStore()?.includes(call));
  if (!other) return work();
  // The error makes the caller roll back, after which the other call would run outside the transaction.
  // The wait has a limit, because the other call may be waiting for this one.
  await Promise.race([Promise.allSettled([other.result]), setTimeout(OVERLAP_MS, null, { ref: false })]);
  throw invalid("another once call is using this client; await it first");
}

/** Like `unlessBusy`, and the client is in use until `work` ends. */
export function exclusively<T>(client: SqlClient, work: () => Promise<T>): Promise<T> {
  return unlessBusy(client, () => {
    const call: Call = {};
    const running = runningCalls.get(connectionOf(client)) ?? new Set();
    runningCalls.set(connectionOf(client), running.add(call));
    const enclosing = [...(enclosingCalls.getStore() ?? []), call];
    return (call.result = enclosingCalls.run(enclosing, work).finally(() => running.delete(call)));
  });
}
