// Rejects calls that overlap a `once` call on the same client. Savepoints form a stack, so that call's
// rollback would silently undo their work.

import { AsyncLocalStorage } from "node:async_hooks";
import { setTimeout } from "node:timers/promises";

import { invalid } from "../core/errors.js";
import { connectionOf } from "./adapter.js";
import type { SqlClient } from "./types.js";

const OVERLAP_MS = 30_000;

export interface Call {
  client: SqlClient;
  result?: Promise<unknown>;
}

const runningCalls = new WeakMap<object, Set<Call>>();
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
  throw overlapError();
}

export function overlapError(): Error {
  return invalid("another once call is using this client; await it first");
}

/** Tells for each running call of a transaction whether the current code runs within it. */
export function runningCallsOf(transaction: object): { encloses: boolean }[] {
  const enclosing = enclosingCalls.getStore() ?? [];
  return [...(runningCalls.get(transaction) ?? [])].map((call) => ({ encloses: enclosing.includes(call) }));
}

/** Returns the calls that the current code runs within and that have not ended, outermost first. */
export function runningEnclosingCalls(): Call[] {
  const calls = enclosingCalls.getStore() ?? [];
  return calls.filter((call) => runningCalls.get(connectionOf(call.client))?.has(call));
}

/** Runs `work`, and whatever it starts, as code that no call encloses. */
export function outsideCalls<T>(work: () => T): T {
  return enclosingCalls.run([], work);
}

/** Like `unlessBusy`, and the client is in use until `work` ends. */
export function exclusively<T>(client: SqlClient, work: (call: Call) => Promise<T>): Promise<T> {
  return unlessBusy(client, () => {
    const call: Call = { client };
    const running = runningCalls.get(connectionOf(client)) ?? new Set();
    runningCalls.set(connectionOf(client), running.add(call));
    const enclosing = [...(enclosingCalls.getStore() ?? []), call];
    return (call.result = enclosingCalls.run(enclosing, work, call).finally(() => running.delete(call)));
  });
}
