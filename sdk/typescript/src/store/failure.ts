// Classifies failed HTTP attempts, and merges them into the error of the whole call.

import { readOptionalBytes } from "../core/bytes.js";
import { type Action, type ErrorDetails, errorFor, type KvonceError, messageOf, type Outcome } from "../core/errors.js";
import { type JsonObject, parseObject } from "../core/json.js";

export type RequestKind = "read" | "write" | "inbox" | "process";

/** One failed attempt. Its outcome describes only that attempt. */
export interface Failure extends ErrorDetails {
  message: string;
  /** Where another attempt could succeed. */
  retry: "anywhere" | "elsewhere" | "nowhere";
  /** The limit that the request exceeded. */
  limit?: number | undefined;
}

const OUTCOMES: readonly Outcome[] = ["applied", "not_applied", "refused", "unknown"];
const ACTIONS: readonly Action[] = ["ack", "retry", "dead_letter"];

/** Node's codes for certificate errors, and for a handshake that cannot succeed. */
const TLS_FAILURE =
  /CERT|^UNABLE_TO_|^INVALID_(CA|PURPOSE)$|^ERR_SSL_.*(WRONG_VERSION|PACKET_LENGTH|UNKNOWN_CA|HANDSHAKE|PROTOCOL)/;

const UNTRUSTED_CA = /^UNABLE_TO_(VERIFY_LEAF|GET_ISSUER)|SELF_SIGNED/;

/** What a node, or a proxy written in Go, responds to plain HTTP on a TLS port. */
const TLS_REQUIRED = /This port requires HTTPS|HTTP request to an HTTPS server/;

/** A node of version 0.11.0 reports what it does not know as INVALID_ARGUMENT, with one of these texts. */
const UNKNOWN_COMMAND_OF_0_11_0 =
  /has an unknown field ".*"; valid fields: |^unknown query parameter "| of an unknown kind$/;
const TOO_OLD = "a node is too old for this operation; upgrade all nodes, and remove any limit on the feature level";

function withRemedy(problem: JsonObject): JsonObject {
  const detail = String(problem.detail);
  if (problem.code !== "INVALID_ARGUMENT" || !UNKNOWN_COMMAND_OF_0_11_0.test(detail)) return problem;
  return { ...problem, code: "UNKNOWN_COMMAND", detail: `${TOO_OLD} (${detail})` };
}

/** Classifies a response that is not the expected success. */
export function responseFailure(endpoint: string, response: Response, body: string): Failure {
  return problemFailure(tryParse(body) ?? {}, response.status) ?? unexpectedResponse(endpoint, response, body);
}

/** Classifies the error that a node reported. Returns undefined if the problem is not from a node. */
export function problemFailure(problem: JsonObject, status: number): Failure | undefined {
  const outcome = OUTCOMES.find((known) => known === problem.outcome);
  const { code, detail, retry_after_ms: retryAfterMs } = withRemedy(problem);
  if (status < 400 || typeof code !== "string" || !outcome) return undefined;
  // A paused consumer (503 INBOX_FULL) is paused on every node, until an operator resumes it.
  const temporary = (status === 503 && code !== "INBOX_FULL") || (status >= 500 && outcome === "unknown");
  return {
    message: typeof detail === "string" ? `${code}: ${detail}` : code,
    code,
    outcome,
    status,
    action: ACTIONS.find((known) => known === problem.action),
    retryAfterMs: typeof retryAfterMs === "number" ? retryAfterMs : undefined,
    key: readOptionalBytes(problem, "key"),
    stopped: problem.stopped === true,
    limit: typeof problem.limit === "number" ? problem.limit : undefined,
    retry: temporary ? "anywhere" : "nowhere",
  };
}

function tryParse(body: string): JsonObject | undefined {
  try {
    return parseObject(body);
  } catch {
    return undefined;
  }
}

/** A proxy may have forwarded the request before it responded, so the outcome is unknown. */
function unexpectedResponse(endpoint: string, { status, headers }: Response, body: string): Failure {
  const maybeTruncated = headers.get("Content-Type") === "application/problem+json" && !tryParse(body);
  const permanent = status >= 300 && status < 500 && status !== 408 && status !== 429 && !maybeTruncated;
  // Other bodies are not quoted, because an error page may echo the Authorization header.
  const hint = status === 400 && TLS_REQUIRED.test(body) ? "; the node requires https://" : "";
  return {
    message: `${endpoint} responded with HTTP ${status}, which is not a valid kvonce response${hint}`,
    code: "UNEXPECTED_RESPONSE",
    outcome: hint ? "refused" : "unknown",
    status,
    retry: permanent ? "elsewhere" : "anywhere",
  };
}

/** Classifies an error from fetch, or from reading the response body. */
export function networkFailure(endpoint: string, error: unknown): Failure {
  const causes = rootCauses(error);
  const message = `${endpoint}: ${causes.map(messageOf).join("; ").trim()}`;
  const base = { message, code: "UNAVAILABLE", outcome: "refused", cause: error } as const;
  if (causes.every((cause) => TLS_FAILURE.test(cause.code ?? ""))) {
    const untrusted = causes.some((cause) => UNTRUSTED_CA.test(cause.code ?? ""));
    const hint = untrusted ? "; set NODE_EXTRA_CA_CERTS to the cluster's CA certificate file" : "";
    return { ...base, message: `TLS handshake failed with ${message}${hint}`, code: "TLS_FAILED", retry: "elsewhere" };
  }
  if (causes.some((cause) => cause.name === "HTTPParserError" || cause.code?.startsWith("HPE_"))) {
    const hint = "the response is not HTTP/1.1; if this is the node's gRPC port, use its HTTP port";
    return { ...base, message: `${message}; ${hint}`, outcome: "unknown", retry: "anywhere" };
  }
  if (causes.every((cause) => cause.message === "bad port")) {
    return { ...base, message: `${endpoint}: fetch blocks this port; use another`, retry: "elsewhere" };
  }
  return { ...base, outcome: causes.every(isConnectError) ? "refused" : "unknown", retry: "anywhere" };
}

type SystemError = Error & { code?: string; syscall?: string };

/** A host with several addresses fails with one error for each. */
function rootCauses(error: unknown): SystemError[] {
  if (!(error instanceof Error)) return [new Error(messageOf(error))];
  if (error instanceof AggregateError && error.errors.length > 0) return error.errors.flatMap(rootCauses);
  return error.cause instanceof Error ? rootCauses(error.cause) : [error];
}

function isConnectError({ code, syscall }: SystemError): boolean {
  return syscall === "connect" || syscall === "getaddrinfo" || code === "UND_ERR_CONNECT_TIMEOUT";
}

export function noResponse(endpoint: string): Failure {
  return { message: `${endpoint} did not respond in time`, code: "UNAVAILABLE", outcome: "unknown", retry: "anywhere" };
}

/** Returns the end of an error's message, which explains how to resolve an unknown outcome. */
export function repeatAdvice(outcome: Outcome, idempotencyKey: string | undefined): string {
  if (outcome !== "unknown" || idempotencyKey === undefined) return "";
  return `; the write may have been applied, so repeat the call with idempotencyKey "${idempotencyKey}"`;
}

/** The failed attempts of one call. */
export class FailureLog {
  readonly #kind: RequestKind;
  readonly #idempotencyKey: string | undefined;
  readonly #latestByEndpoint = new Map<string, Failure>();
  #maybeApplied = false;
  /** Whether a node ended the call with an error. */
  wasRejected = false;

  constructor(kind: RequestKind, idempotencyKey: string | undefined) {
    this.#kind = kind;
    this.#idempotencyKey = idempotencyKey;
  }

  /** Whether the outcome of any attempt is unknown. */
  get maybeApplied(): boolean {
    return this.#maybeApplied;
  }

  /** Returns the log for one message of this batch, which the batch's attempts may have applied. */
  fork(): FailureLog {
    const log = new FailureLog(this.#kind, this.#idempotencyKey);
    log.#maybeApplied = this.#maybeApplied;
    return log;
  }

  add(endpoint: string, failure: Failure): void {
    this.#maybeApplied ||= failure.outcome === "unknown";
    this.#latestByEndpoint.delete(endpoint); // keeps the map in chronological order
    this.#latestByEndpoint.set(endpoint, failure);
  }

  isWorthTrying(endpoint: string): boolean {
    return this.#latestByEndpoint.get(endpoint)?.retry !== "elsewhere";
  }

  /** The error for a response that no retry would change. */
  rejected(failure: Failure): KvonceError {
    this.wasRejected = true;
    return this.#error(failure, this.#isRecorded(failure) ? failure.outcome : this.#unrecordedOutcome());
  }

  cancelled(reason: unknown): KvonceError {
    const details = { message: "the call was aborted", code: "CANCELLED", cause: reason };
    return this.#error(details, this.#unrecordedOutcome());
  }

  notSent(cause: KvonceError): KvonceError {
    const message = `not sent after an earlier failure: ${cause.message}`;
    return this.#error({ message, code: "NOT_SENT", cause }, this.#unrecordedOutcome());
  }

  withdrawn(): KvonceError {
    return this.#error({ message: "the request was no longer needed", code: "NOT_SENT" }, this.#unrecordedOutcome());
  }

  queueTimeout(timeoutMs: number): KvonceError {
    const message = `timed out after ${timeoutMs} ms in the queue behind this client's other calls`;
    return this.#error({ message, code: "TOO_MANY_WAITING" }, this.#unrecordedOutcome());
  }

  /** The error for a call that ran out of time or endpoints. It reports each endpoint's failure. */
  exhausted(summary: string): KvonceError {
    const failures = [...this.#latestByEndpoint.values()];
    const message = [summary, ...new Set(failures.map((failure) => failure.message))].join("; ");
    // A misconfiguration or a node's response explains more than a failed connection does.
    const main =
      failures.findLast((failure) => failure.retry === "elsewhere") ??
      failures.findLast((failure) => failure.status !== undefined) ??
      failures.at(-1);
    const outcome = this.#unrecordedOutcome();
    const code = main?.code ?? "UNAVAILABLE";
    const unanswered = outcome === "unknown" && code === "UNAVAILABLE";
    return this.#error({ ...main, message, code: unanswered ? "UNANSWERED" : code }, outcome);
  }

  /** Whether the response is the cluster's decision on the request, and so covers every attempt. */
  #isRecorded({ code, outcome, status = 0 }: Failure): boolean {
    if (this.#kind === "read") return false;
    // A rejected transaction records nothing, so an earlier attempt can still apply it.
    if (this.#kind === "process" && this.#maybeApplied) return ["CONFLICT", "DEAD", "STALE"].includes(code);
    if (this.#kind === "process" && code === "NOT_FOUND") return true;
    if (this.#kind !== "write") return [409, 412, 422].includes(status);
    return outcome === "applied" || (outcome === "not_applied" && ![401, 403, 503].includes(status));
  }

  #unrecordedOutcome(): Outcome {
    if (this.#kind === "read") return "not_applied";
    return this.#maybeApplied ? "unknown" : "refused";
  }

  #error(details: Omit<Failure, "outcome" | "retry">, outcome: Outcome): KvonceError {
    const idempotencyKey = this.#idempotencyKey;
    return errorFor(details.message + repeatAdvice(outcome, idempotencyKey), { ...details, outcome, idempotencyKey });
  }
}
