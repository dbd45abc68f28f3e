// Records how the function ended: completes its message, or ends its grant after a failure.

import {
  Declined,
  errorFor,
  GiveUp,
  HandlerError,
  isRetryLater,
  KvonceError,
  LeaseLostError,
  messageOf,
  NotSent,
  OutcomeUnknownError,
  RetryLater,
} from "../core/errors.js";
import type { JsonObject } from "../core/json.js";
import type { Limits } from "../store/request.js";
import type { Completed, Grant, InboxMessage } from "./message.js";
import { markHandled, Nesting } from "./nesting.js";
import type { PendingReports } from "./pending.js";
import { decodeResult, encodeResult, notStored, type Receipt, type Serializer } from "./result.js";

/** The least time allowed for ending a grant, even after the caller's signal or timeout. */
export const GRACE: Limits = { timeoutMs: 5000 };

const GRANT_ENDED = ["FENCED", "DEAD", "STALE", "UNCERTAIN"];
/** The statuses with which the cluster rejects a transaction. These are the message's fault. */
const TXN_FAILED = [400, 409, 412, 413];
/**
 * The statuses with which the cluster rejects a transaction because of a permission, the feature
 * level or a quota. These are not the message's fault.
 */
const TXN_BLOCKED = [403, 501, 507];

export interface Policy {
  timeoutMs: number;
  waitMs: number;
  /** 0 means no limit. */
  maxAttempts: number;
  /** 0 means no limit. */
  maxCrashes: number;
  shield: boolean;
  serializer: Serializer<unknown> | undefined;
}

/** A grant that must be ended with complete, fail or giveBack. */
export class HeldGrant {
  readonly #message: InboxMessage;
  readonly #grant: Grant;
  readonly #policy: Policy;
  readonly #pending: PendingReports;
  readonly #nesting = new Nesting();

  constructor(message: InboxMessage, grant: Grant, policy: Policy, pending: PendingReports) {
    this.#message = message;
    this.#grant = grant;
    this.#policy = policy;
    this.#pending = pending;
  }

  isDeclinedBy(error: unknown): boolean {
    return error instanceof Declined && !this.#nesting.isNested(error);
  }

  /** Ends a grant whose function never started. */
  async giveBack(): Promise<void> {
    await this.#end((limits) => this.#message.abandon(this.#grant.fence, true, undefined, limits));
  }

  /** Ends the grant of a message that has reached its crash limit, and throws. */
  async rejectCrashes(): Promise<never> {
    const reason = `crashes exhausted (limit ${this.#policy.maxCrashes}): the message crashes its worker`;
    await this.#reject(reason);
    const details = { code: "UNAVAILABLE", outcome: "not_applied" } as const;
    if (!this.#grant.maybeSent) throw errorFor(`${reason}, but could not be dead-lettered`, details);
    throw errorFor(`${reason}, and may have had a side effect`, { code: "UNCERTAIN", outcome: "unknown" });
  }

  /** Completes the message even if its result cannot be stored, so that the work never runs again. */
  async complete(value: unknown, txn: JsonObject): Promise<Receipt<unknown>> {
    const { serializer } = this.#policy;
    const { label } = this.#message.delivery;
    let result: Uint8Array;
    try {
      result = encodeResult(value, serializer);
    } catch (error) {
      await this.#pending.persist(label, (signal) => this.#record(undefined, txn, signal));
      throw error;
    }
    const completed = await this.#pending.persist(label, (signal) => this.#recordOrDrop(result, txn, signal));
    // This is the same value that duplicates get.
    return { result: decodeResult(result, serializer, false), replayed: false, txn: completed.txn };
  }

  /** Ends the grant after a failure. Throws DEAD if that dead-letters the message. */
  async fail(error: unknown, counts: boolean): Promise<void> {
    const { fence, failures, maybeSent } = this.#grant;
    const { maxAttempts } = this.#policy;
    const { spanMs } = this.#message.delivery;
    const { notSent, giveUp } = this.#declarations(error);
    const reason = reasonFor(error) || "unspecified error";
    // The cluster counts every failure that has a reason.
    const counted = !isRetryLater(error) && (counts || maxAttempts === 0) ? reason : undefined;
    const exhausted = counted !== undefined && maxAttempts > 0 && failures + 1 >= maxAttempts && !maybeSent;
    if (!notSent && spanMs !== undefined) {
      if (spanMs > 0 && !giveUp) await this.#end((limits) => this.#message.release(fence, counted, limits));
      else await this.#end((limits) => this.#message.abandon(fence, false, reason, limits));
    } else if (!giveUp && !exhausted) {
      await this.#end((limits) => this.#message.abandon(fence, true, counted, limits));
    } else {
      await this.#reject(giveUp ? reason : `attempts exhausted (limit ${maxAttempts}): ${reason}`, error);
    }
  }

  /** Throws DEAD if the cluster dead-letters the message. */
  async #reject(reason: string, cause?: unknown): Promise<void> {
    if (!(await this.#end((limits) => this.#giveUp(reason, limits)))) return;
    const details = { code: "DEAD", outcome: "not_applied", action: "dead_letter", cause } as const;
    throw new KvonceError(`the message was dead-lettered: ${reason}`, details);
  }

  async #recordOrDrop(result: Uint8Array, txn: JsonObject, signal: AbortSignal | undefined): Promise<Completed> {
    try {
      return await this.#record(result, txn, signal);
    } catch (error) {
      if (!(error instanceof OutcomeUnknownError) || error.status !== 413) throw error;
      await this.#record(undefined, txn, signal);
      throw notStored("RESULT_TOO_LARGE", error.cause);
    }
  }

  /** Completes the message with its transaction. The result may be left out, but never that. */
  async #record(result: Uint8Array | undefined, txn: JsonObject, signal: AbortSignal | undefined): Promise<Completed> {
    try {
      return await this.#message.complete(this.#grant.fence, result, txn, this.#limits(signal));
    } catch (cause) {
      if (!(cause instanceof KvonceError)) throw cause;
      const { code, status = 0 } = cause;
      const failed = code === "NOT_FOUND" || TXN_FAILED.includes(status);
      const rejected = (failed || isTxnBlocked(cause)) && !GRANT_ENDED.includes(code);
      if ("txn" in txn && rejected && !(result && status === 413)) {
        await this.fail(cause, !isTxnBlocked(cause));
        const message = `the function succeeded, but its transaction was rejected: ${cause.message}`;
        throw new HandlerError(message, { code: "HANDLER_FAILED", outcome: "unknown", cause });
      }
      const message = `the function succeeded, but its completion could not be confirmed: ${cause.message}`;
      const details = { code, status: cause.status, outcome: "unknown", cause } as const;
      throw code === "FENCED" ? new LeaseLostError(message, details) : new OutcomeUnknownError(message, details);
    }
  }

  /** Reports whether the message is dead. If no dead letter fits, the message is retried instead. */
  async #giveUp(reason: string, limits: Limits): Promise<boolean> {
    try {
      return await this.#message.giveUp(this.#grant.fence, reason, limits);
    } catch (error) {
      if (!(error instanceof KvonceError) || error.code !== "INBOX_FULL") throw error;
      process.emitWarning(`cannot dead-letter a message, so it will be retried: ${error.message}`, "KvonceWarning");
      await this.#message.abandon(this.#grant.fence, true, reason, limits);
      return false;
    }
  }

  /** If a nested `once` has handled the error, it speaks only for that call's message. */
  #declarations(error: unknown): { notSent: boolean; giveUp: boolean } {
    const declares = error instanceof NotSent || error instanceof GiveUp || error instanceof RetryLater;
    if (!declares) return { notSent: false, giveUp: false };
    const own = !this.#nesting.isNested(error);
    markHandled(error);
    return { notSent: own && (error instanceof NotSent || error.notSent), giveUp: own && error instanceof GiveUp };
  }

  /** If the report never arrives, the lease expires, which is as safe as a crash. */
  #end<T>(report: (limits: Limits) => Promise<T>): Promise<T | undefined> {
    const { label } = this.#message.delivery;
    return this.#pending.persist(label, (signal) => report(this.#limits(signal))).catch(() => undefined);
  }

  #limits(signal: AbortSignal | undefined): Limits {
    return { timeoutMs: Math.max(this.#policy.timeoutMs, GRACE.timeoutMs), signal };
  }
}

/** Reports whether a permission, the feature level or a quota has rejected a transaction. */
export function isTxnBlocked(error: unknown): boolean {
  return error instanceof KvonceError && (TXN_BLOCKED.includes(error.status ?? 0) || error.code === "UNKNOWN_COMMAND");
}

export function reasonFor(error: unknown): string {
  try {
    if (!(error instanceof Error)) return messageOf(error);
    // A subclass inherits the name "Error" unless it sets its own.
    const type = error.name === "Error" ? error.constructor.name : error.name;
    return error.message ? `${type}: ${error.message}` : type;
  } catch {
    return ""; // a broken getter must not replace the function's error
  }
}
