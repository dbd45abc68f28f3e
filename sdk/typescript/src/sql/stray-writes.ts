// Rejects a handler's write outside the transaction that records its key, and fails that attempt.

import { HandlerError, isRetryLater, messageOf } from "../core/errors.js";
import { connectionOf } from "./adapter.js";
import { type Call, runningCallsOf, runningEnclosingCalls } from "./overlap.js";
import { describeWrite, isWrite } from "./write-statement.js";

/** A pool or an ORM's root object, whose other connections a handler can reach. */
export interface Origin {
  database: object;
  /** Tells the user how to write through the handler's transaction. */
  remedy: string;
  /** Whether `once` has run in a transaction of this origin. */
  hasRunOnce?: boolean;
}

export class StrayWriteError extends HandlerError {}

const PROBLEM = "the function of once writes outside its transaction";
const BYSTANDER_HINT = "if it is another request's write, see docs/sql/typescript.md#shared-queues-and-timers";
const NOT_APPLIED = { code: "HANDLER_FAILED", outcome: "not_applied" } as const;

const origins = new WeakMap<object, Origin>();
const separateTransactions = new WeakSet<object>();
/** Has an entry for as long as a rejected write can still fail the call. */
const attempts = new WeakMap<Call, { rejection?: StrayWriteError }>();

/** Records the database to which a transaction belongs. */
export function setOrigin(transaction: object, origin: Origin): void {
  origins.set(transaction, origin);
}

export function hasOrigin(transaction: object): boolean {
  return origins.has(transaction);
}

export function clearOrigin(transaction: object): void {
  origins.delete(transaction);
}

/** Lets a handler write in a transaction that the application has declared as separate. */
export function markSeparate(transaction: object): void {
  separateTransactions.add(transaction);
}

/** Runs `work`, and fails if it has tried a stray write, even if it has caught that error. */
export async function failOnStrayWrite<T>(call: Call, work: () => Promise<T>): Promise<T> {
  const attempt: { rejection?: StrayWriteError } = {};
  attempts.set(call, attempt);
  const origin = origins.get(connectionOf(call.client));
  if (origin) origin.hasRunOnce = true;
  try {
    const result = await work();
    if (attempt.rejection) throw attempt.rejection;
    return result;
  } catch (error) {
    throw attempt.rejection ? withOwnError(attempt.rejection, error) : error;
  } finally {
    attempts.delete(call);
  }
}

/** Keeps the error of a handler that has tried the write in order to record that error. */
function withOwnError(rejection: StrayWriteError, error: unknown): StrayWriteError {
  // As a cause, RetryLater would make a consumer wait forever.
  if (messageOf(error).includes(PROBLEM) || isRetryLater(error)) return rejection;
  // A dead letter keeps only the start of this text.
  const text = `the function failed: ${messageOf(error)}; in addition, ${rejection.message}`;
  return new StrayWriteError(text, { ...NOT_APPLIED, cause: error });
}

/** Throws if a handler is about to write to its database, but not through its transaction. */
export function rejectStrayWrite(origin: Origin, transaction: object | undefined, statement: string): void {
  if (!isOutsideAttempt(origin, transaction) || !isWrite(statement)) return;
  throw failAttempts(origin, describeWrite(statement));
}

/** Whether the current code belongs to a handler on this database that has another transaction. */
export function isOutsideAttempt(origin: Origin, transaction: object | undefined): boolean {
  const innermost = enclosingAttemptsOn(origin.database).at(-1);
  if (!innermost) return false;
  if (!transaction) return true;
  if (connectionOf(innermost.client) === transaction || separateTransactions.has(transaction)) return false;
  return !hasOtherHandler(transaction);
}

/** A shared queue, such as p-queue, can start one handler's task in the context of another handler. */
function hasOtherHandler(transaction: object): boolean {
  return runningCallsOf(transaction).some(({ encloses }) => !encloses);
}

/** Fails the enclosing attempts on this database because of a stray write, and returns their error. */
export function failAttempts(origin: Origin, write: string): StrayWriteError {
  const text = `${PROBLEM} (${write}), so a redelivery could repeat the write; ${origin.remedy}; ${BYSTANDER_HINT}`;
  const rejection = new StrayWriteError(text, NOT_APPLIED);
  for (const call of enclosingAttemptsOn(origin.database)) {
    const attempt = attempts.get(call);
    if (attempt) attempt.rejection ??= rejection;
  }
  return rejection;
}

/** Like `rejectStrayWrite`, for a transaction of any library. It ignores one of an unknown origin. */
export function rejectStrayWriteIn(transaction: object, statement: string): void {
  const origin = origins.get(transaction);
  if (origin) rejectStrayWrite(origin, transaction, statement);
}

function enclosingAttemptsOn(database: object): Call[] {
  return runningEnclosingCalls().filter((call) => isAttemptOn(database, call));
}

function isAttemptOn(database: object, call: Call): boolean {
  return attempts.has(call) && origins.get(connectionOf(call.client))?.database === database;
}
