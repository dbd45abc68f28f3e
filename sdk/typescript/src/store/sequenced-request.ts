// The request of a write that the client registry deduplicates by its sequence number.

import { errorFor, KvonceError, type Outcome, ResultUnavailableError } from "../core/errors.js";
import type { Failure } from "./failure.js";
import type { Identity } from "./identity.js";
import type { Command, Reply, Request } from "./request.js";

/** The numbers that an attempt carries. Those of a ticket may exceed 2^53. */
export interface Position {
  sequence: number | bigint;
  firstOutstanding: number | bigint;
}

/** What all attempts of one sequenced write have in common. */
export class SequencedRequest {
  /** Whether a server has responded to an attempt with an error. */
  reachedServer = false;
  readonly #identity: Identity;
  readonly #salt: string;
  readonly #position: () => Position;
  #cancelFlag = "";

  /** The salt distinguishes writes with the same number. Each attempt calls `position`. */
  constructor(identity: Identity, salt: string, position: () => Position) {
    this.#identity = identity;
    this.#salt = salt;
    this.#position = position;
  }

  /** Makes later attempts return the write's result if it has run, and otherwise prevent it. */
  cancel(): void {
    this.#cancelFlag = "&cancel";
  }

  build<T>({ method, path, body, decode }: Command<T>): Request<T> & Required<Pick<Request<T>, "review">> {
    const separator = path.includes("?") ? "&" : "?";
    return {
      kind: "write",
      method,
      path: `${path}${separator}${this.#identity.query}&salt=${this.#salt}`,
      body,
      headers: this.#identity.headers,
      stamp: () => this.#stamp(),
      review: (failure, headers) => this.#review(failure, headers),
      decode: (reply) => decode(requireFromLog(reply)),
    };
  }

  #stamp(): string {
    const { sequence, firstOutstanding } = this.#position();
    return `${this.#cancelFlag}&sequence=${sequence}&first_outstanding=${firstOutstanding}`;
  }

  /** Keeps an outcome that the log has decided. Any other rejection holds only for its attempt. */
  #review(failure: Failure, headers: Headers): Failure {
    this.reachedServer = true;
    // A restored cluster runs nothing for the old one's clients.
    const refused = failure.code === "WRONG_CLUSTER" || (failure.outcome !== "unknown" && !isFromLog(headers));
    if (!refused) return failure;
    return { ...failure, outcome: "refused", retry: failure.code === "ANSWERS_FULL" ? "anywhere" : failure.retry };
  }
}

/** Only such a response resolves a sequence number. */
function isFromLog(headers: Headers): boolean {
  return headers.has("Kvonce-Index");
}

function requireFromLog(reply: Reply): Reply {
  if (!isFromLog(reply.headers)) throw new TypeError("the response is not from the log");
  return reply;
}

/** Narrows what the transport throws, which is always a KvonceError. */
export function asKvonceError(error: unknown): KvonceError {
  if (error instanceof KvonceError) return error;
  throw error;
}

/** Copies an error. A write that failed although it was applied has lost its result. */
export function withOutcome(
  error: KvonceError,
  outcome: Outcome,
  message = error.message,
  idempotencyKey?: string,
): KvonceError {
  const { code, status, retryAfterMs, key, cause } = error;
  const details = { code, status, retryAfterMs, key, cause, outcome, idempotencyKey };
  return outcome === "applied" ? new ResultUnavailableError(message, details) : errorFor(message, details);
}
