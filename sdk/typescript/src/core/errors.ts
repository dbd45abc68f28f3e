/**
 * Whether a failed call took effect. `refused` means that no node accepted this call, but another
 * call with the same idempotency key, or a copy that a proxy sent, may have taken effect.
 */
export type Outcome = "applied" | "not_applied" | "refused" | "unknown";

/** What a receiver should do with the delivery of a message. */
export type Action = "ack" | "retry" | "dead_letter";

export interface ErrorDetails {
  code: string;
  outcome: Outcome;
  status?: number | undefined;
  action?: Action | undefined;
  idempotencyKey?: string | undefined;
  retryAfterMs?: number | undefined;
  key?: Uint8Array | undefined;
  stopped?: boolean | undefined;
  needsDeadLetter?: boolean | undefined;
  cause?: unknown;
}

/** The base class of every error that the client throws. */
export class KvonceError extends Error {
  override readonly name: string = "KvonceError";
  /** The reason, such as `BELOW_MIN`. Match on this rather than on the message. */
  readonly code: string;
  readonly outcome: Outcome;
  /** The HTTP status, if a response caused the error. */
  readonly status: number | undefined;
  readonly action: Action;
  /**
   * If a write's outcome is `unknown` or `refused`, repeat the call with this key, unchanged, from
   * any process. The write then takes effect once. A late repeat can fail with the outcome
   * `applied` or `unknown`. A session's write has no key and must not be repeated: pass the error
   * to the session's `resolve` instead.
   */
  readonly idempotencyKey: string | undefined;
  /** The delay that the cluster suggests before the next call. */
  readonly retryAfterMs: number | undefined;
  /**
   * The key at which a transaction failed, if the cluster reported it. It is neither in the message nor
   * enumerable, because a logged error can reach operators who may not read the key.
   */
  declare readonly key?: Uint8Array;
  /** Whether an operator has stopped the message. */
  readonly stopped: boolean;
  /**
   * Whether no retry can apply the message. Copy it to your broker's dead-letter target, and then
   * acknowledge it, whatever `action` says.
   */
  readonly needsDeadLetter: boolean;

  constructor(message: string, details: ErrorDetails) {
    super(message, details.cause === undefined ? {} : { cause: details.cause });
    this.code = details.code;
    this.outcome = details.outcome;
    this.status = details.status;
    this.action = details.action ?? "retry";
    this.idempotencyKey = details.idempotencyKey;
    this.retryAfterMs = details.retryAfterMs;
    if (details.key) Object.defineProperty(this, "key", { value: details.key });
    this.stopped = details.stopped ?? false;
    this.needsDeadLetter = details.needsDeadLetter ?? (this.action === "dead_letter" || this.code === "UNCERTAIN");
  }
}

/** The client or the cluster rejected an argument. */
export class InvalidArgumentError extends KvonceError {
  override readonly name = "InvalidArgumentError";
}

/**
 * The credentials are missing or invalid, or the user lacks a permission. For a session's write,
 * the outcome is `unknown` if the cancellation was rejected too.
 */
export class AuthError extends KvonceError {
  override readonly name = "AuthError";
}

/** No node could serve the call. If the outcome is `refused`, retry with the same key. */
export class UnavailableError extends KvonceError {
  override readonly name = "UnavailableError";
}

/** The caller's signal aborted the call before any node accepted it. */
export class AbortError extends KvonceError {
  override readonly name = "AbortError";
}

/** A write, or the completion of a message, may or may not have been applied. */
export class OutcomeUnknownError extends KvonceError {
  override readonly name = "OutcomeUnknownError";
}

/** Another attempt holds the lease on the message, or an operator has stopped it. */
export class InProgressError extends KvonceError {
  override readonly name = "InProgressError";
}

/** An earlier attempt may have had a side effect. An operator must resolve the message. */
export class UncertainError extends KvonceError {
  override readonly name = "UncertainError";
}

/**
 * The message key or idempotency key was already used for different content. That earlier call may
 * have been applied, so a new key could apply the operation twice. Repeat the earlier call with its
 * original arguments to get its result.
 */
export class ConflictError extends KvonceError {
  override readonly name = "ConflictError";
}

/** The attempt no longer holds the lease on its message, and must stop. */
export class LeaseLostError extends KvonceError {
  override readonly name = "LeaseLostError";
}

/** Another client holds the lock, and the caller stopped waiting. */
export class LockHeldError extends KvonceError {
  override readonly name = "LockHeldError";
}

/** The lock, or the place in its queue, has expired or was deleted. */
export class LockLostError extends KvonceError {
  override readonly name = "LockLostError";
}

/** The work was done, but its result has expired or could not be stored. */
export class ResultUnavailableError extends KvonceError {
  override readonly name = "ResultUnavailableError";
}

/** The error in `cause` came from a call in the function, or rejected its transaction. */
export class HandlerError extends KvonceError {
  override readonly name = "HandlerError";
}

/**
 * Throw this from the function passed to `once` to declare that the attempt had no side effect, so
 * that the message can be retried. Never throw it after a timeout: the request may have arrived.
 */
export class NotSent extends Error {
  override readonly name = "NotSent";
}

/**
 * Throw this from the function passed to `once` to dead-letter the message. Unless the function is
 * rerunnable, set `notSent` to declare that it had no side effect. Otherwise the message becomes
 * uncertain instead. An outbox's publisher throws it to park the event.
 */
export class GiveUp extends Error {
  override readonly name = "GiveUp";
  readonly notSent: boolean;
  /** As in a KvonceError, for the calls that throw this error again. */
  readonly needsDeadLetter: boolean = true;

  constructor(message?: string, options?: ErrorOptions & { notSent?: boolean | undefined }) {
    super(message, options);
    this.notSent = options?.notSent === true;
  }
}

/**
 * Throw this from a handler if the message is not at fault, as in an outage, so that the failure does
 * not count toward the attempt limit. With a cluster, the message still becomes uncertain unless the
 * function is rerunnable, has an idempotency window, or sets `notSent`.
 */
export class RetryLater extends Error {
  override readonly name = "RetryLater";
  readonly notSent: boolean;

  constructor(message?: string, options?: ErrorOptions & { notSent?: boolean | undefined }) {
    super(message, options);
    this.notSent = options?.notSent === true;
  }
}

/**
 * Throw this from the function passed to `once` to complete the message with a rejection as its
 * result. The first call and every duplicate then throw it.
 */
export class Declined extends Error {
  override readonly name = "Declined";
  /** What the function passed, after it was stored as JSON. */
  readonly result: unknown;
  /** Whether an earlier delivery stored it. */
  readonly replayed: boolean = false;

  constructor(result?: unknown) {
    super("the request was declined");
    this.result = result;
  }
}

// Generated from internal/wire/codes/table.go by `go generate ./...`. Do not edit this list.
const classByCode = new Map<string, typeof KvonceError>([
  ["UNAVAILABLE", UnavailableError],
  ["TOO_MANY_WAITING", UnavailableError],
  ["WINDOW_FULL", UnavailableError],
  ["IDEMPOTENCY_KEY_REUSED", ConflictError],
  ["ANSWER_GONE", ResultUnavailableError],
  ["LOCK_LOST", LockLostError],
  ["LOCK_HELD", LockHeldError],
  ["CANCELLED", AbortError],
  ["UNAUTHENTICATED", AuthError],
  ["NOT_ALLOWED", AuthError],
  ["IN_PROGRESS", InProgressError],
  ["CONFLICT", ConflictError],
  ["UNCERTAIN", UncertainError],
  ["TLS_FAILED", UnavailableError],
  ["UNEXPECTED_RESPONSE", UnavailableError],
]);

/** Creates an error of the class that matches its details. */
export function errorFor(message: string, details: ErrorDetails): KvonceError {
  return new (classFor(details))(message, details);
}

function classFor({ code, outcome, status = 0 }: ErrorDetails): typeof KvonceError {
  if (code === "UNCERTAIN") return UncertainError;
  if (outcome === "unknown") return OutcomeUnknownError;
  if (status === 503 || status === 504 || code === "NOT_SENT") return UnavailableError;
  return classByCode.get(code) ?? (status === 400 ? InvalidArgumentError : KvonceError);
}

export function invalid(message: string): InvalidArgumentError {
  return new InvalidArgumentError(message, { code: "INVALID_ARGUMENT", outcome: "not_applied" });
}

/** Reports whether the error is RetryLater, or has it as a cause. */
export function isRetryLater(error: unknown, depth = 10): boolean {
  return error instanceof RetryLater || (depth > 0 && error instanceof Error && isRetryLater(error.cause, depth - 1));
}

/** Marks the rejection of a message's key, which every redelivery would repeat. */
export function checkingKey<T>(check: () => T): T {
  try {
    return check();
  } catch (error) {
    if (!(error instanceof InvalidArgumentError)) throw error;
    throw new InvalidArgumentError(error.message, { code: error.code, outcome: error.outcome, needsDeadLetter: true });
  }
}

/** Describes any thrown value, including one that cannot be converted to a string. */
export function messageOf(error: unknown): string {
  try {
    return String(error instanceof Error ? error.message || error : error);
  } catch {
    return "";
  }
}
