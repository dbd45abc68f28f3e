// Sends requests to the cluster over HTTP.

import { Limiter } from "../core/limiter.js";
import type { Access } from "./access.js";
import { type AttemptResult, Call, type CallLimits } from "./call.js";
import { Endpoints } from "./endpoints.js";
import { FailureLog, networkFailure, responseFailure } from "./failure.js";
import { Recent } from "./recent.js";
import { type Fetch, type Limits, type Reply, type Request, VALUE_TYPE } from "./request.js";
import { sizeFailure } from "./request-size.js";
import type { TokenSource } from "./token.js";

/**
 * fetch opens a connection per concurrent request, and a node serves at most 256 requests at once.
 */
const MAX_CALLS_IN_FLIGHT = 100;

export class Transport {
  /** How long the cluster took to respond to a write. */
  readonly writeDelayMs = new Recent();
  /** The setting inbox_lease_max_ms, once a lease has exceeded it. */
  readonly leaseLimitMs = new Recent();
  readonly #endpoints: Endpoints;
  readonly #token: TokenSource;
  readonly #fetch: Fetch;
  readonly #calls = new Limiter(MAX_CALLS_IN_FLIGHT);
  readonly #urgentCalls = new Limiter(MAX_CALLS_IN_FLIGHT);

  constructor({ origins, proxyNote, token, fetch }: Access) {
    this.#endpoints = new Endpoints(origins, proxyNote);
    this.#token = token;
    this.#fetch = fetch;
  }

  /** Throws only a KvonceError. */
  async send<T>(
    request: Request<T>,
    limits: Limits,
    failures = new FailureLog(request.kind, request.idempotencyKey),
  ): Promise<T> {
    const oversized = sizeFailure(request.path, request.body);
    if (oversized) throw failures.rejected(oversized);
    const deadline = performance.now() + limits.timeoutMs;
    const limiter = request.urgent ? this.#urgentCalls : this.#calls;
    // A call that started at its deadline would only lose its connection, and make the outcome unknown.
    const waitMs = Math.ceil(limits.timeoutMs * 0.9);
    if (!(await limiter.acquire(performance.now() + waitMs, limits.signal))) {
      if (limits.signal?.aborted) throw failures.cancelled(limits.signal.reason);
      throw failures.queueTimeout(waitMs);
    }
    try {
      const delayMs = commits(request) ? this.writeDelayMs.get(0) : 0;
      const remainingMs = deadline - performance.now();
      if (waitedTooLong(limits.timeoutMs, remainingMs, delayMs)) {
        throw failures.queueTimeout(Math.round(limits.timeoutMs - remainingMs));
      }
      if (request.onDequeue?.() === false) throw failures.withdrawn();
      return await this.#call(request, { delayMs, ...limits }, deadline, failures);
    } finally {
      limiter.release();
    }
  }

  async #call<T>(request: Request<T>, limits: CallLimits, deadline: number, failures: FailureLog): Promise<T> {
    const start = performance.now();
    const attempt = (endpoint: string, signal: AbortSignal) => this.#timedAttempt(endpoint, request, signal);
    const call = new Call(this.#endpoints, attempt, limits, deadline, failures);
    try {
      return await call.run();
    } finally {
      if (call.onlySlow && commits(request) && !limits.signal?.aborted) {
        // The delay is at least that long. Ignoring it would triple the writes of the worst overload.
        this.writeDelayMs.note(Math.max(performance.now() - start, this.writeDelayMs.get(0)));
      }
    }
  }

  async #timedAttempt<T>(endpoint: string, request: Request<T>, signal: AbortSignal): Promise<AttemptResult<T>> {
    const start = performance.now();
    const result = await this.#attempt(endpoint, request, signal);
    const isFinal = "value" in result || result.retry === "nowhere";
    if (isFinal && commits(request)) this.writeDelayMs.note(performance.now() - start);
    return result;
  }

  async #attempt<T>(endpoint: string, request: Request<T>, signal: AbortSignal): Promise<AttemptResult<T>> {
    const sentAt = performance.now();
    try {
      const response = await this.#fetch(endpoint + request.path + (request.stamp?.() ?? ""), this.#init(request, signal));
      const reply = await readReply(response, sentAt);
      const result = decode(request, response, reply) ?? responseFailure(endpoint, response, reply.body);
      return "value" in result ? result : (request.review?.(result, response.headers) ?? result);
    } catch (error) {
      return networkFailure(endpoint, error);
    }
  }

  #init({ method, body, idempotencyKey, headers: own }: Request<unknown>, signal: AbortSignal): RequestInit {
    const headers: Record<string, string> = { Accept: "application/json", ...own };
    const token = this.#token();
    if (token !== undefined) headers.Authorization = `Bearer ${token}`;
    if (idempotencyKey !== undefined) headers["Idempotency-Key"] = quoteIfNeeded(idempotencyKey);
    if (body !== undefined) {
      headers["Content-Type"] = typeof body === "string" ? "application/json" : "application/octet-stream";
    }
    return { method, headers, body: body ?? null, redirect: "manual", signal };
  }
}

function commits(request: Request<unknown>): boolean {
  return request.kind !== "read" || request.commits === true;
}

/**
 * Whether the queue has left a write too little time for its response. A queue that stays full would
 * otherwise send only such writes, and finish none.
 */
function waitedTooLong(timeoutMs: number, remainingMs: number, delayMs: number): boolean {
  const marginMs = timeoutMs / 10;
  const hasWaited = remainingMs < timeoutMs - marginMs;
  return delayMs > 0 && hasWaited && remainingMs < delayMs + marginMs;
}

async function readReply(response: Response, sentAt: number): Promise<Reply> {
  const { status, headers } = response;
  if (headers.get("Content-Type") === VALUE_TYPE) {
    return { status, headers, sentAt, body: "", value: new Uint8Array(await response.arrayBuffer()) };
  }
  return { status, headers, sentAt, body: await response.text() };
}

function decode<T>(request: Request<T>, response: Response, reply: Reply): { value: T } | undefined {
  if (!response.ok) return undefined;
  try {
    return { value: request.decode(reply) };
  } catch {
    return undefined;
  }
}

/** For printable ASCII, a JSON string is also an RFC 8941 string, which the header accepts. */
function quoteIfNeeded(idempotencyKey: string): string {
  return /[ "\\]/.test(idempotencyKey) ? JSON.stringify(idempotencyKey) : idempotencyKey;
}
