// A session's registration in the cluster's client registry, and the writes made under it.

import { AuthError, errorFor, KvonceError } from "../core/errors.js";
import { type JsonObject, parseObject } from "../core/json.js";
import { msUntil, onAbort, sleepUntil } from "../core/timing.js";
import { type Identity, randomHex, type Registered, upkeepRequest } from "./identity.js";
import { type Instant, instantAt, type Lost, now, Term } from "./lifetime.js";
import type { Limits, Reply } from "./request.js";
import { SequenceNumbers } from "./sequence-numbers.js";
import { asKvonceError, type Position, SequencedRequest, withOutcome } from "./sequenced-request.js";
import type { Transport } from "./transport.js";

/** An unused registration is closed after this long, so a forgotten session leaks nothing. */
const IDLE_MS = 60_000;
const RENEWALS_PER_TTL = 6;
const MAX_RENEWAL_MS = 10_000;
const LAPSE = "the cluster was unreachable, the token was rejected, or this process was paused for almost the TTL";
/** Cancels a write whose own body the nodes reject. If the write has run, the two do not match. */
const STAND_IN = '{"compare":[{"key":"-","exists":true}]}';

/** What successive registrations share. */
export interface Owner {
  transport: Transport;
  timeoutMs: number;
  lost: Lost;
}

export type Decode<T> = (registration: Registration, json: JsonObject) => T;

/** Allows for 10% of clock drift. */
export function marginMs(ttlMs: number): number {
  return ttlMs / 10;
}

/** Whether the cluster no longer has the registration. */
export function isOver({ status, code }: KvonceError): boolean {
  const gone = status === 410 && ["CLIENT_EXPIRED", "UNKNOWN_CLIENT", "WRONG_CLUSTER"].includes(code);
  return gone || code === "WRONG_SECRET";
}

/**
 * One entry in the cluster's client registry, which deduplicates a session's writes. The client
 * renews it while it has `writes` in flight or `holders`, which are ephemeral keys and locks, and
 * closes it after it has been idle for a while.
 */
export class Registration {
  readonly owner: Owner;
  readonly identity: Identity;
  readonly ttlMs: number;
  readonly retryDelayMs: number;
  term: Term;
  readonly writes = new Set<object>();
  readonly holders = new Set<unknown>();
  readonly #numbers: SequenceNumbers;
  readonly #abandoned = new Map<number, Write<unknown>>();
  /** The writes that wait for space in the window. */
  readonly #waiting = new Map<object, AbortController>();
  /** The writes that have space, but no number yet. */
  readonly #admitted = new Set<object>();
  #usedAt = performance.now();
  #resolving = false;
  #closed = false;

  constructor(owner: Owner, { identity, ttlMs, window }: Registered, sent: Instant) {
    this.owner = owner;
    this.identity = identity;
    this.ttlMs = ttlMs;
    this.#numbers = new SequenceNumbers(window);
    this.retryDelayMs = Math.min(1000, this.ttlMs / 10);
    this.term = new Term(sent, this.ttlMs - marginMs(this.ttlMs), LAPSE, owner.lost);
  }

  get firstOutstanding(): number {
    return this.#numbers.firstOutstanding;
  }

  /**
   * Starts a new term if registering used up most of the first. Call it before any other use.
   * Registering again would be as slow, whereas a keepalive overtakes the cluster's queued writes.
   */
  async restartIfLate(limits: Limits): Promise<void> {
    const { durationMs } = this.term;
    if (this.term.remainingMs() > durationMs / 2) return;
    const sent = await this.#call("keepalive", "", limits).catch(asKvonceError);
    if (sent instanceof KvonceError) this.note(sent);
    else this.term = new Term(sent, durationMs, LAPSE, this.owner.lost);
  }

  /** Waits for space in the window. The write must be settled even if this returns an error. */
  async enter(write: object, deadline: number, signal: AbortSignal | undefined): Promise<KvonceError | undefined> {
    if (this.term.remainingMs() === 0) return ended();
    this.writes.add(write);
    if (this.#waiting.size === 0 && this.#hasSpace()) {
      this.#admitted.add(write);
      return undefined;
    }
    const wake = new AbortController();
    this.#waiting.set(write, wake);
    const stopListening = [signal, this.term.signal].map((source) => onAbort(source, wake.abort.bind(wake)));
    let denial: KvonceError | undefined;
    while (!denial && !wake.signal.aborted && performance.now() < deadline) {
      denial = await this.#checkCredentials({ timeoutMs: msUntil(deadline), signal: wake.signal });
      if (!denial) await sleepUntil(Math.min(performance.now() + this.retryDelayMs, deadline), wake.signal);
    }
    for (const stop of stopListening) stop();
    if (this.#admitted.has(write) || signal?.aborted) return undefined; // the transport reports an abort
    if (this.term.remainingMs() === 0) return ended();
    if (denial) return denial;
    return errorFor("timed out behind the session's unresolved writes", { code: "WINDOW_FULL", outcome: "refused" });
  }

  assign(write: object): number {
    this.#admitted.delete(write);
    return this.#numbers.assign();
  }

  /** Keeps a write outstanding until it is cancelled, or its response is known. */
  abandon(sequence: number, write: Write<unknown>): void {
    this.#abandoned.set(sequence, write);
    if (!this.#resolving) void this.#resolveAbandoned();
  }

  /** Lets the next request acknowledge a write, which also stops it from ever running. */
  settle(sequence: number, write: object): void {
    this.#numbers.settle(sequence);
    this.#abandoned.delete(sequence);
    this.writes.delete(write);
    this.#waiting.delete(write);
    this.#admitted.delete(write);
    this.#usedAt = performance.now();
    for (const [next, wake] of this.#waiting) {
      if (!this.#hasSpace()) break;
      this.#waiting.delete(next);
      this.#admitted.add(next);
      wake.abort("it was admitted");
    }
  }

  note(error: KvonceError): void {
    if (isOver(error)) this.term.end(error.message);
  }

  /** Deletes the registration with its ephemeral keys. The term must have ended. */
  async close(timeoutMs: number): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    // After a failure, the registration expires.
    await this.#call("close", this.writes.size > 0 ? "&unresolved" : "", { timeoutMs }).catch(asKvonceError);
  }

  async renew(): Promise<void> {
    const { term, owner } = this;
    const renewAtMs = term.durationMs - this.ttlMs / RENEWALS_PER_TTL; // as the time that remains
    while (await term.pause(term.remainingMs() - renewAtMs)) {
      if (this.writes.size + this.holders.size === 0 && performance.now() - this.#usedAt >= IDLE_MS) {
        term.end("it was idle");
        return this.close(owner.timeoutMs);
      }
      try {
        // The signal stops retries, which would keep keys alive whose loss was already reported.
        // The timeout bounds how long a request delays the exit of the process.
        const limits = { timeoutMs: Math.ceil(Math.min(term.remainingMs(), MAX_RENEWAL_MS)), signal: term.signal };
        term.extend(await this.#call("keepalive", "", limits));
      } catch (error) {
        this.note(asKvonceError(error));
        await term.pause(this.retryDelayMs);
      }
    }
  }

  /** If rejected credentials keep the window full, tries them again, and returns their error. */
  async #checkCredentials(limits: Limits): Promise<KvonceError | undefined> {
    const oldest = this.#abandoned.get(this.firstOutstanding);
    if (!oldest?.denied) return undefined;
    const error = await oldest.resolve(limits).catch(asKvonceError);
    if (!(error instanceof KvonceError) || error.outcome !== "unknown" || !isDenial(error)) return undefined;
    return withOutcome(error, "refused", `the session is blocked by an earlier write: ${error.message}`);
  }

  #hasSpace(): boolean {
    return this.#numbers.hasSpace(this.#admitted.size);
  }

  /** Returns when the successful attempt was sent. */
  async #call(route: "keepalive" | "close", flag: string, limits: Limits): Promise<Instant> {
    const started = now();
    const sentAt = await this.owner.transport.send(upkeepRequest(route, this.identity, this.#numbers, flag), limits);
    return instantAt(sentAt, started);
  }

  async #resolveAbandoned(): Promise<void> {
    this.#resolving = true;
    // The iteration includes writes that are abandoned while it runs.
    for (const [sequence, write] of this.#abandoned) {
      while (this.#abandoned.has(sequence) && this.term.remainingMs() > 0) {
        await write.resolve({ timeoutMs: Math.min(this.owner.timeoutMs, this.ttlMs) }).catch(asKvonceError);
        if (this.#abandoned.has(sequence)) await this.term.pause(this.retryDelayMs);
      }
    }
    this.#resolving = false;
  }
}

function isDenial({ status }: KvonceError): boolean {
  return status === 401 || status === 403;
}

function ended(): KvonceError {
  return errorFor("the registration has ended", { code: "CLIENT_EXPIRED", outcome: "refused", status: 410 });
}

const writeByError = new WeakMap<object, Write<unknown>>();

/** Returns the write that threw the error or one of its causes. */
export function writeOf(error: unknown): Write<unknown> | undefined {
  const seen = new Set<unknown>();
  for (let cause = error; cause instanceof Error && !seen.has(cause); cause = cause.cause) {
    if (writeByError.has(cause)) return writeByError.get(cause);
    seen.add(cause);
  }
  return undefined;
}

/**
 * A transaction with a sequence number. It never moves to another registration.
 *
 * It gets its number only when it leaves the client's queue. Otherwise the first outstanding write
 * could be queued behind later ones that the cluster refuses until it is acknowledged.
 */
export class Write<T> {
  readonly registration: Registration;
  /** Whether the credentials were rejected for its last request. */
  denied = false;
  #body: string;
  readonly #decode: Decode<T>;
  readonly #sequenced: SequencedRequest;
  #sequence = 0;
  #final: { value: T } | KvonceError | undefined;

  constructor(registration: Registration, body: string, decode: Decode<T>) {
    this.registration = registration;
    this.#body = body;
    this.#decode = decode;
    this.#sequenced = new SequencedRequest(registration.identity, randomHex(), () => this.#position());
  }

  async send({ timeoutMs, signal }: Limits, { urgent = false } = {}): Promise<T> {
    const deadline = performance.now() + timeoutMs;
    const rejection = await this.registration.enter(this, deadline, signal);
    const result = rejection ?? (await this.#submit(deadline, signal, urgent));
    if (!(result instanceof KvonceError)) return this.#settle(result);
    if (result.outcome === "unknown") {
      this.registration.abandon(this.#sequence, this);
      throw this.#claim(result);
    }
    // A write that is still refused has reached no server, or only a restored cluster.
    return this.#settle(withOutcome(result, result.outcome === "applied" ? "applied" : "not_applied"));
  }

  /** Returns the write's result if it was applied. Otherwise it makes sure that it never is. */
  async resolve(limits: Limits): Promise<T> {
    const result = this.#final ?? (await this.#cancel(limits, true));
    if (this.#final || !(result instanceof KvonceError)) return this.#settle(result);
    const { outcome, status = 0, message } = result;
    if (outcome === "applied" || outcome === "not_applied") return this.#settle(withOutcome(result, outcome));
    const unknown = withOutcome(result, "unknown", `the write may have been applied; cancelling it failed: ${message}`);
    if (isOver(result) || [400, 409, 413, 422].includes(status)) return this.#settle(unknown); // a retry fails alike
    throw this.#claim(unknown);
  }

  /** Sends the write, and cancels it if it is refused: a proxy may have sent an earlier copy. */
  async #submit(deadline: number, signal: Limits["signal"], urgent: boolean): Promise<{ value: T } | KvonceError> {
    const first = await this.#request({ timeoutMs: msUntil(deadline), signal }, urgent);
    if (!(first instanceof KvonceError) || first.outcome !== "refused" || !this.#sequenced.reachedServer) return first;
    if (first.code === "WRONG_CLUSTER" && first.status === 410) return first; // the restored log has no such write
    if ([400, 413, 501].includes(first.status ?? 0)) this.#body = STAND_IN;
    const final = await this.#cancel({ timeoutMs: msUntil(deadline), signal }, urgent);
    if (!(final instanceof KvonceError) || final.outcome === "applied") return final;
    if (final.outcome === "not_applied") return final.code === "CANCELLED" ? withOutcome(first, "not_applied") : final;
    const message = `the write was refused, but a proxy may have sent another copy: ${first.message}`;
    if (!(first instanceof AuthError)) return withOutcome(first, "unknown", message);
    return new AuthError(message, { code: first.code, status: first.status, outcome: "unknown" });
  }

  #cancel(limits: Limits, urgent: boolean): Promise<{ value: T } | KvonceError> {
    this.#sequenced.cancel();
    return this.#request(limits, urgent);
  }

  async #request(limits: Limits, urgent: boolean): Promise<{ value: T } | KvonceError> {
    const { registration } = this;
    const decode = (reply: Reply): { value: T } => ({ value: this.#decode(registration, parseObject(reply.body)) });
    const request = this.#sequenced.build({ method: "POST", path: "/v1/txn", body: this.#body, decode });
    try {
      return await registration.owner.transport.send({ ...request, urgent }, limits);
    } catch (error) {
      registration.note(asKvonceError(error));
      this.denied = isDenial(asKvonceError(error));
      return asKvonceError(error);
    }
  }

  #position(): Position {
    const sequence = (this.#sequence ||= this.registration.assign(this));
    return { sequence, firstOutstanding: Math.min(this.registration.firstOutstanding, sequence) };
  }

  #settle(result: { value: T } | KvonceError): T {
    // The first result stands: a concurrent cancellation may only find the write acknowledged.
    this.#final ??= result;
    this.registration.settle(this.#sequence, this);
    if (this.#final instanceof KvonceError) throw this.#claim(this.#final);
    return this.#final.value;
  }

  #claim(error: KvonceError): KvonceError {
    writeByError.set(error, this);
    return error;
  }
}
