// Runs a function under a grant: acquire it, run the function, and record what happened.

import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";

import {
  errorFor,
  HandlerError,
  InProgressError,
  KvonceError,
  LeaseLostError,
  messageOf,
  NotSent,
  OutcomeUnknownError,
  UnavailableError,
} from "./errors.js";
import { type Completed, type Delivery, type Grant, InboxMessage } from "./inbox.js";
import { Lease, renewalTime } from "./lease.js";
import { Orphan } from "./orphan.js";
import type { Limits } from "./request.js";
import { checkFinished, decodeResult, encodeResult, notStored } from "./result.js";
import { backOff } from "./timing.js";
import type { Transport } from "./transport.js";

/** One run of the function passed to `once`. */
export interface Attempt {
  /** The key to send to the downstream system. Every attempt at the message has the same one. */
  readonly idempotencyKey: string;
  /** The fencing token. Every later grant has a higher one. */
  readonly fence: bigint;
  /** The number of grants for the message, including this one. */
  readonly count: number;
  /**
   * Aborts when the lease is lost or the caller's signal aborts. Pass it to every external call.
   */
  readonly signal: AbortSignal;
  /**
   * Throws if the work must stop. Unlike `signal`, it is accurate immediately after a process
   * pause.
   */
  readonly check: () => void;
}

type Handler = (attempt: Attempt) => unknown;

/** The time allowed for ending a grant, even after the caller's signal or timeout. */
const GRACE: Limits = { timeoutMs: 5000 };

/** When a `once` call last handled each NotSent. */
const notSentHandledAt = new WeakMap<NotSent, number>();

export class OnceCall {
  readonly #message: InboxMessage;
  readonly #transport: Transport;
  readonly #delivery: Delivery;
  readonly #limits: Limits;

  constructor(transport: Transport, delivery: Delivery, limits: Limits) {
    this.#message = new InboxMessage(transport, delivery);
    this.#transport = transport;
    this.#delivery = delivery;
    this.#limits = limits;
  }

  async run(fn: Handler, waitMs: number): Promise<unknown> {
    const { signal, timeoutMs } = this.#limits;
    const start = performance.now();
    for (;;) {
      const decision = await this.#waitForTurn(start + waitMs);
      if (decision.status === "completed") return decodeResult(decision.result);
      const grant = await this.#renewIfLate(decision);
      // No await may separate this test from the start of fn.
      if (!signal?.aborted && performance.now() < grant.expiresAt) return this.#execute(grant, fn);
      await this.#giveBack(grant);
      if (signal?.aborted) {
        throw errorFor("the call was aborted", { code: "CANCELLED", outcome: "not_applied", cause: signal.reason });
      }
      if (performance.now() >= start + timeoutMs) {
        const message = `the lease of ${decision.leaseMs} ms expired before the grant arrived; raise leaseMs`;
        throw new UnavailableError(message, { code: "LEASE_OVER", outcome: "not_applied" });
      }
    }
  }

  /** Started on the remainder of a lease, fn would be stopped and leave the message uncertain. */
  async #renewIfLate(grant: Grant): Promise<Grant> {
    const now = performance.now();
    if (now < renewalTime(grant) || now >= grant.expiresAt) return grant;
    const timeoutMs = Math.min(Math.ceil(grant.expiresAt - now), this.#limits.timeoutMs);
    const lost = { ...grant, expiresAt: now };
    try {
      const renewed = await this.#message.extend(grant.fence, { ...this.#limits, timeoutMs });
      return renewed.status === "granted" ? renewed : lost;
    } catch (error) {
      return error instanceof KvonceError && error.status === 409 && error.code !== "NOT_EXTENDED" ? lost : grant;
    }
  }

  /** Polls while another attempt holds the lease, which usually ends long before it expires. */
  async #waitForTurn(deadline: number): Promise<Grant | Completed> {
    for (let round = 0; ; round++) {
      try {
        return await this.#begin();
      } catch (error) {
        if (!(error instanceof InProgressError) || performance.now() >= deadline) throw error;
      }
      await backOff(round, deadline, this.#limits.signal);
    }
  }

  async #begin(): Promise<Grant | Completed> {
    const owner = randomUUID();
    try {
      return await this.#message.begin(owner, this.#limits);
    } catch (error) {
      if (!(error instanceof OutcomeUnknownError)) throw this.#explain(error);
      const orphan = new Orphan(this.#message, owner);
      const grant = await orphan.giveBack(GRACE, { urgent: true });
      if (grant === "unknown") void orphan.giveBackLater(this.#transport, this.#delivery.leaseMs);
      const { code, status, cause } = error;
      const message = `the function did not run, because its lease was not confirmed: ${error.message}`;
      throw errorFor(message, { code, status, cause, outcome: grant === "absent" ? "not_applied" : "unknown" });
    }
  }

  /** Adds what the cluster cannot know to an error of begin. */
  #explain(error: unknown): unknown {
    if (!(error instanceof KvonceError)) return error;
    const hints = Object.entries({ lease_ms: "leaseMs", span_ms: "idempotencyWindowMs" })
      .filter(([field]) => error.message.includes(field))
      .map(([field, option]) => `${field} is the option ${option}, which is in milliseconds`);
    if (error.code === "UNCERTAIN") {
      const command = `kvclient inbox resolve ${shellWord(this.#delivery.consumer)} ${shellWord(this.#delivery.key)}`;
      hints.push(`check the side effect, then run \`${command}\` with --applied --result JSON, or with --not-applied`);
    }
    return hints.length === 0 ? error : errorFor([error.message, ...hints].join("; "), error);
  }

  #giveBack(grant: Grant): Promise<boolean> {
    return succeeds(this.#message.abandon(grant.fence, true, undefined, GRACE));
  }

  async #execute(grant: Grant, fn: Handler): Promise<unknown> {
    const startedAt = performance.now();
    const lease = new Lease(grant, (limits) => this.#message.extend(grant.fence, limits), this.#limits.signal);
    let value: unknown;
    try {
      value = await fn(this.#attempt(grant, lease));
      checkFinished(value);
    } catch (error) {
      lease.stop();
      // If the report fails, the lease expires, which is as safe as a crash.
      await succeeds(this.#reportFailure(grant, error, startedAt));
      if (error instanceof NotSent) notSentHandledAt.set(error, performance.now());
      throw error instanceof KvonceError && !lease.raised(error) ? handlerError(error) : error;
    }
    lease.stop();
    return this.#record(grant, value);
  }

  #attempt(grant: Grant, lease: Lease): Attempt {
    return {
      idempotencyKey: grant.downstreamKey || this.#message.downstreamKey(),
      fence: grant.fence,
      count: grant.attempts,
      signal: lease.signal,
      check: () => {
        lease.check();
      },
    };
  }

  #reportFailure({ fence }: Grant, error: unknown, startedAt: number): Promise<void> {
    const reason = reasonFor(error) || "unspecified error"; // an empty reason would not count as a failure
    const { spanMs } = this.#delivery;
    // A NotSent from a nested call vouches only for that call's message.
    const notSent = error instanceof NotSent && (notSentHandledAt.get(error) ?? 0) <= startedAt;
    if (notSent || spanMs === undefined) return this.#message.abandon(fence, true, reason, GRACE);
    if (spanMs > 0) return this.#message.release(fence, reason, GRACE);
    return this.#message.abandon(fence, false, reason, GRACE);
  }

  /**
   * Completes the message even if its result cannot be stored, so that the work never runs again.
   */
  async #record(grant: Grant, value: unknown): Promise<unknown> {
    let result: Uint8Array;
    try {
      result = encodeResult(value);
    } catch (error) {
      await this.#complete(grant, undefined);
      throw error;
    }
    try {
      await this.#complete(grant, result);
    } catch (error) {
      if (!(error instanceof KvonceError) || error.status !== 413) throw error;
      await this.#complete(grant, undefined);
      throw notStored("RESULT_TOO_LARGE", error.cause);
    }
    return decodeResult(result); // the same value that duplicates get
  }

  async #complete({ fence }: Grant, result: Uint8Array | undefined): Promise<void> {
    try {
      await this.#message.complete(fence, result, { timeoutMs: Math.max(this.#limits.timeoutMs, GRACE.timeoutMs) });
    } catch (cause) {
      if (!(cause instanceof KvonceError)) throw cause;
      const message = `the function succeeded, but its completion could not be confirmed: ${cause.message}`;
      const details = { code: cause.code, status: cause.status, outcome: "unknown", cause } as const;
      throw cause.code === "FENCED" ? new LeaseLostError(message, details) : new OutcomeUnknownError(message, details);
    }
  }
}

function reasonFor(error: unknown): string {
  try {
    if (!(error instanceof Error)) return messageOf(error);
    // A subclass inherits the name "Error" unless it sets its own.
    const type = error.name === "Error" ? error.constructor.name : error.name;
    return error.message ? `${type}: ${error.message}` : type;
  } catch {
    return ""; // a broken getter must not replace the function's error
  }
}

function shellWord(name: Uint8Array): string {
  const text = Buffer.from(name).toString();
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", `'"'"'`)}'`;
}

function succeeds(call: Promise<void>): Promise<boolean> {
  return call.then(
    () => true,
    () => false,
  );
}

/** The class, outcome and action of a nested call's error must not settle the outer message. */
export function handlerError(cause: KvonceError): HandlerError {
  const message = `the function failed: ${cause.message}`;
  return new HandlerError(message, { code: "HANDLER_FAILED", outcome: "unknown", cause });
}
