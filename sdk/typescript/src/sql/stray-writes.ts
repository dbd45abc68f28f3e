// Rejects a handler's write outside the transaction that records its key, and fails that attempt.

import { HandlerError } from "../core/errors.js";
import { connectionOf } from "./adapter.js";
import { type Call, runningEnclosingCalls } from "./overlap.js";
import { isWrite } from "./write-statement.js";

/** A pool or an ORM's root object, whose other connections a handler can reach. */
export interface Origin {
  database: object;
  /** Tells the user how to write through the handler's transaction. */
  remedy: string;
}

export class StrayWriteError extends HandlerError {}

const origins = new WeakMap<object, Origin>();
/** Has an entry for as long as a rejected write can still fail the call. */
const attempts = new WeakMap<Call, { rejection?: StrayWriteError }>();

/** Records the database to which a transaction belongs. */
export function setOrigin(transaction: object, origin: Origin): void {
  origins.set(transaction, origin);
}

/** Runs `work`, and fails if it has tried a stray write, even if it has caught that error. */
export async function failOnStrayWrite<T>(call: Call, work: () => Promise<T>): Promise<T> {
  const attempt: { rejection?: StrayWriteError } = {};
  attempts.set(call, attempt);
  try {
    const result = await work();
    if (attempt.rejection) throw attempt.rejection;
    return result;
  } catch (error) {
    throw attempt.rejection ?? error;
  } finally {
    attempts.delete(call);
  }
}

/** Throws if a handler is about to write to its database, but not through its transaction. */
export function rejectStrayWrite(origin: Origin, transaction: object | undefined, statement: string): void {
  const calls = runningEnclosingCalls().filter((call) => isAttemptOn(origin.database, call));
  const innermost = calls.at(-1);
  if (!innermost || connectionOf(innermost.client) === transaction || !isWrite(statement)) return;

  const problem = "the function of once writes outside its transaction, so a redelivery could repeat the write";
  const rejection = new StrayWriteError(`${problem}; ${origin.remedy}`, {
    code: "HANDLER_FAILED",
    outcome: "not_applied",
  });
  for (const call of calls) {
    const attempt = attempts.get(call);
    if (attempt) attempt.rejection ??= rejection;
  }
  throw rejection;
}

/** Like `rejectStrayWrite`, for a transaction of any library. It ignores one of an unknown origin. */
export function rejectStrayWriteIn(transaction: object, statement: string): void {
  const origin = origins.get(transaction);
  if (origin) rejectStrayWrite(origin, transaction, statement);
}

function isAttemptOn(database: object, call: Call): boolean {
  return attempts.has(call) && origins.get(connectionOf(call.client))?.database === database;
}
