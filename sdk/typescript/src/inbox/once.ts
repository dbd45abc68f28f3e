// Runs a function under a grant: acquire it, run the function, and record what happened.

import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";

import {
  Declined,
  errorFor,
  InProgressError,
  invalid,
  KvonceError,
  OutcomeUnknownError,
  UnavailableError,
} from "../core/errors.js";
import type { JsonObject } from "../core/json.js";
import { backOff } from "../core/timing.js";
import { checkString } from "../core/validate.js";
import type { Limits } from "../store/request.js";
import type { Transport } from "../store/transport.js";
import { encodeMessageTxn, type MessageTxn } from "../store/txn.js";
import { GRACE, HeldGrant, type Policy } from "./grant.js";
import { Lease, renewalTime } from "./lease.js";
import { type Completed, type Delivery, type Grant, InboxMessage } from "./message.js";
import { handlerError } from "./nesting.js";
import { Orphan } from "./orphan.js";
import type { PendingReports } from "./pending.js";
import { checkFinished, decodeResult, type Receipt, verdictAsJson } from "./result.js";

/** One run of the function passed to `once`. */
export interface Attempt {
  /** The key to send to the downstream system. Every attempt at the message has the same one. */
  readonly idempotencyKey: string;
  /** The fencing token. Every later grant has a higher one. */
  readonly fence: bigint;
  /** The number of grants for the message, including this one. */
  readonly count: number;
  /** Whether an earlier attempt may have reached the downstream system. */
  readonly maybeSent: boolean;
  /**
   * Aborts when the lease is lost or the caller's signal aborts. Pass it to every external call.
   */
  readonly signal: AbortSignal;
  /**
   * Throws if the work must stop. Unlike `signal`, it is accurate immediately after a process
   * pause.
   */
  readonly check: () => void;
  /** Returns the idempotency key for one of several downstream requests, such as "capture". */
  readonly stepKey: (step: string) => string;
  /**
   * Sets the transaction that commits atomically with the message's completion. If the cluster
   * rejects it, the attempt fails.
   */
  readonly stage: (txn: MessageTxn) => void;
}

type Handler = (attempt: Attempt) => unknown;

/** A function that hangs would otherwise keep its lease forever, without a trace. */
const SLOW_FUNCTION_MS = 300_000;

const leases = new WeakMap<Attempt, Lease>();

/** Lets another attempt take over. Until one does, the result of this one is still recorded. */
export function stopRenewing(attempt: Attempt): void {
  leases.get(attempt)?.stopRenewing();
}

export class OnceCall {
  readonly #message: InboxMessage;
  readonly #transport: Transport;
  readonly #delivery: Delivery;
  readonly #limits: Limits;
  readonly #policy: Policy;
  readonly #pending: PendingReports;

  constructor(transport: Transport, pending: PendingReports, delivery: Delivery, limits: Limits, policy: Policy) {
    this.#message = new InboxMessage(transport, delivery);
    this.#transport = transport;
    this.#delivery = delivery;
    this.#limits = limits;
    this.#policy = policy;
    this.#pending = pending;
  }

  async run(fn: Handler): Promise<Receipt<unknown>> {
    const { waitMs, maxCrashes, serializer } = this.#policy;
    const { signal, timeoutMs } = this.#limits;
    const start = performance.now();
    for (let round = 0; ; round++) {
      const decision = await this.#waitForTurn(start + waitMs);
      if (decision.status === "completed") {
        const { result, resolved, txn } = decision;
        const stored = result && resolved && !serializer ? verdictAsJson(result) : result;
        return { result: decodeResult(stored, serializer, true), replayed: true, txn };
      }
      const grant = await this.#renewIfLate(decision);
      const held = new HeldGrant(this.#message, grant, this.#policy, this.#pending);
      if (maxCrashes > 0 && decision.crashes >= maxCrashes) return held.rejectCrashes();
      // No await may separate this test from the start of fn.
      if (!signal?.aborted && performance.now() < grant.expiresAt) return this.#execute(grant, held, fn);
      await held.giveBack();
      if (signal?.aborted) {
        throw errorFor("the call was aborted", { code: "CANCELLED", outcome: "not_applied", cause: signal.reason });
      }
      // A first grant that is lost to a delay is always replaced, because the next lease may be longer.
      if (round > 0 && performance.now() >= start + timeoutMs) {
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
      return error instanceof KvonceError && error.code === "NOT_EXTENDED" ? grant : lost;
    }
  }

  /** Polls while another attempt holds the lease, which usually ends long before it expires. */
  async #waitForTurn(deadline: number): Promise<Grant | Completed> {
    for (let round = 0; ; round++) {
      try {
        return await this.#begin();
      } catch (error) {
        if (!(error instanceof InProgressError) || error.stopped || performance.now() >= deadline) throw error;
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
    if (error.status === 413) { // Every redelivery has the same key and body.
      const { code, outcome, status, action } = error;
      return errorFor(error.message, { code, outcome, status, action, needsDeadLetter: true });
    }
    const hints = Object.entries({ lease_ms: "leaseMs", span_ms: "idempotencyWindowMs" })
      .filter(([field]) => error.message.includes(field))
      .map(([field, option]) => `${field} is the option ${option}, which is in milliseconds`);
    if (error.code === "UNCERTAIN") {
      const command = `kvclient inbox resolve ${shellWord(this.#delivery.consumer)} ${shellWord(this.#delivery.key)}`;
      hints.push(`check the side effect, then run \`${command}\` with --applied --result JSON, or with --not-applied`);
    }
    return hints.length === 0 ? error : errorFor([error.message, ...hints].join("; "), error);
  }

  async #execute(grant: Grant, held: HeldGrant, fn: Handler): Promise<Receipt<unknown>> {
    const callerSignal = this.#policy.shield ? undefined : this.#limits.signal;
    const lease = new Lease(grant, (limits) => this.#message.extend(grant.fence, limits), callerSignal);
    const staged = new StagedTxn();
    const slow = setTimeout(() => {
      warnSlow(this.#delivery.label);
    }, SLOW_FUNCTION_MS);
    slow.unref();
    let value: unknown;
    try {
      value = await fn(this.#attempt(grant, held, lease, staged));
      checkFinished(value);
    } catch (error) {
      if (!held.isDeclinedBy(error)) {
        lease.stop();
        staged.seal();
        // An abort or the loss of the lease is not the message's fault.
        await held.fail(error, !lease.signal.aborted);
        const nested = error instanceof Declined || (error instanceof KvonceError && !lease.raised(error));
        throw nested ? handlerError(error) : error;
      }
      value = error;
    } finally {
      clearTimeout(slow);
    }
    lease.stop();
    return held.complete(value, staged.seal());
  }

  #attempt(grant: Grant, held: HeldGrant, lease: Lease, staged: StagedTxn): Attempt {
    const idempotencyKey = grant.downstreamKey || this.#message.downstreamKey();
    const attempt: Attempt = {
      idempotencyKey,
      fence: grant.fence,
      count: grant.attempts,
      maybeSent: grant.maybeSent,
      signal: lease.signal,
      check: () => {
        lease.check();
      },
      stepKey: (step) => `${idempotencyKey}-${checkString("step", step)}`,
      stage: (txn) => {
        staged.set(encodeMessageTxn(txn));
      },
    };
    leases.set(attempt, lease);
    return attempt;
  }
}

/** The transaction that commits with a message's completion. */
class StagedTxn {
  #fields: JsonObject = {};
  #sealed = false;

  set(fields: JsonObject): void {
    if (this.#sealed) throw invalid("the attempt has finished, so it can no longer stage a transaction");
    if ("txn" in this.#fields) throw invalid("the attempt has already staged a transaction; put all operations in one");
    this.#fields = fields;
  }

  seal(): JsonObject {
    this.#sealed = true;
    return this.#fields;
  }
}

function warnSlow(label: Uint8Array): void {
  const name = JSON.stringify(Buffer.from(label).toString());
  const text = `the function for message ${name} is still running after ${SLOW_FUNCTION_MS / 1000} s`;
  process.emitWarning(text, "KvonceWarning");
}

function shellWord(name: Uint8Array): string {
  const text = Buffer.from(name).toString();
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", `'"'"'`)}'`;
}
