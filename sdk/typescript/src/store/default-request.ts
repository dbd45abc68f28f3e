// What a default write has in common with its repeat: how it is sent, and how its errors read.

import { errorFor, type KvonceError, type Outcome } from "../core/errors.js";
import { type Failure, FailureLog, repeatAdvice } from "./failure.js";
import type { Command, Limits, Request } from "./request.js";
import { asKvonceError, type SequencedRequest, withOutcome } from "./sequenced-request.js";
import type { Transport } from "./transport.js";

/** A write of `Client`. */
export interface ClientWrite<T> extends Command<T> {
  /** Whether it can be applied without changing anything, so that only its response tells. */
  conditional?: boolean;
  /** Whether it is a transaction whose operations are all gets. */
  onlyReads?: boolean;
}

/**
 * Sends a sequenced request for a client that has no background work. Unlike a session, it cannot
 * expect that anything will free the response quota or find its cluster again, so it waits for
 * neither.
 */
export class DefaultRequest {
  /** Whether an attempt may have been applied before the latest error response arrived. */
  maybeAppliedEarlier = false;
  readonly #sequenced: SequencedRequest;
  readonly #failures = new FailureLog("write", undefined);
  #quotaFailure: Failure | undefined;

  constructor(sequenced: SequencedRequest) {
    this.#sequenced = sequenced;
  }

  /** Whether any attempt may have reached a server. It is meaningful after a failure. */
  get maybeSent(): boolean {
    return this.#sequenced.reachedServer || this.#failures.maybeApplied;
  }

  async send<T>(
    transport: Transport,
    command: Command<T>,
    limits: Limits,
    onDequeue?: Request<T>["onDequeue"],
  ): Promise<{ value: T } | KvonceError> {
    const request = this.#sequenced.build(command);
    const reviewSequenced = request.review;
    // Spreading the request into a copy with more fields is slow enough to matter on Node.js 20.
    request.onDequeue = onDequeue;
    request.review = (failure, headers) => {
      this.maybeAppliedEarlier = this.#failures.maybeApplied;
      return this.#review(reviewSequenced(failure, headers));
    };
    try {
      return { value: await transport.send(request, limits, this.#failures) };
    } catch (error) {
      return asKvonceError(error);
    }
  }

  /** Returns why the request failed. Its own cancellation is only the result of a full quota. */
  causeOf(error: KvonceError): KvonceError {
    const failure = error.code === "CANCELLED" ? this.#quotaFailure : undefined;
    return failure ? errorFor(failure.message, failure) : error;
  }

  #review(failure: Failure): Failure {
    if (failure.code === "ANSWERS_FULL") {
      this.#quotaFailure = failure;
      this.#sequenced.cancel();
    }
    return failure.code === "WRONG_CLUSTER" ? { ...failure, retry: "nowhere" } : failure;
  }
}

/** Returns the error for the caller, with the key that repeats the write. */
export function withKey(error: KvonceError, outcome: Outcome, idempotencyKey: string): KvonceError {
  return withOutcome(error, outcome, error.message + repeatAdvice(outcome, idempotencyKey), idempotencyKey);
}

/** Returns an unknown outcome that no repeat with the same arguments can resolve. */
export function unknowable(error: KvonceError, reason: string, ticket: string): KvonceError {
  return withOutcome(error, "unknown", `${error.message}; ${reason}`, ticket);
}

/** Returns the error of an applied write whose response the cluster has discarded. */
export function withoutResponse(error: KvonceError, write: ClientWrite<unknown>, ticket: string): KvonceError {
  if (!write.conditional) return withKey(error, "applied", ticket);
  return unknowable(error, "the write ran, but only its discarded response showed whether its condition held", ticket);
}
