// Registers a session when it first writes, and again after its registration has ended.

import { errorFor, KvonceError } from "../core/errors.js";
import { msUntil, settleBy, sleepUntil } from "../core/timing.js";
import { randomHex, registerRequest } from "./identity.js";
import { instantAt, now } from "./lifetime.js";
import { type Decode, isOver, type Owner, Registration, Write } from "./registration.js";
import type { Limits } from "./request.js";
import { asKvonceError, withOutcome } from "./sequenced-request.js";

const MAX_RESENDS = 3;
const DRAIN_POLL_MS = 10;

export class Registrar {
  readonly #owner: Owner;
  readonly #query: string;
  readonly #closed: AbortSignal;
  readonly #track: () => () => void;
  #registering: Promise<KvonceError | undefined> | undefined;
  current: Registration | undefined;

  /** `track` is called for each registration, and the function that it returns when that has ended. */
  constructor(owner: Owner, query: string, closed: AbortSignal, track: () => () => void) {
    this.#owner = owner;
    this.#query = query;
    this.#closed = closed;
    this.#track = track;
  }

  /** Sends a transaction. It moves to a new registration only if it can never run under the old. */
  async write<T>(body: string, decode: Decode<T>, { timeoutMs, signal }: Limits): Promise<T> {
    const deadline = performance.now() + timeoutMs;
    for (let resends = 0; ; resends++) {
      const registration = await this.#registration(deadline, signal);
      try {
        return await new Write(registration, body, decode).send({ timeoutMs: msUntil(deadline), signal });
      } catch (thrown) {
        const error = asKvonceError(thrown);
        if (!isOver(error) || error.outcome !== "not_applied" || resends === MAX_RESENDS) throw error;
      }
    }
  }

  async #registration(deadline: number, signal: AbortSignal | undefined): Promise<Registration> {
    for (;;) {
      if (this.#closed.aborted) throw notApplied("CLIENT_CLOSED", "the session is closed");
      if (signal?.aborted) throw aborted(signal);
      if (performance.now() >= deadline) throw notApplied("UNAVAILABLE", "timed out while registering the session");
      if (this.current?.term.remainingMs()) return this.current;
      // The request is shared, so it must survive the cancellation of the write that started it.
      const own = !this.#registering;
      this.#registering ??= this.#register(msUntil(deadline)).finally(() => (this.#registering = undefined));
      const error = await settleBy(this.#registering, own ? Infinity : deadline, signal);
      if (error && own) throw error; // another write's request may have had less time
    }
  }

  async #register(timeoutMs: number): Promise<KvonceError | undefined> {
    const started = now();
    const forget = this.#track();
    try {
      const limits = { timeoutMs, signal: this.#closed };
      const registered = await this.#owner.transport.send(registerRequest(randomHex(), this.#query), limits);
      const registration = new Registration(this.#owner, registered, instantAt(registered.sentAt, started));
      await registration.restartIfLate({ ...limits, timeoutMs: msUntil(started.monotonic + timeoutMs) });
      this.current = registration;
      void this.current.renew().finally(forget);
      return undefined;
    } catch (thrown) {
      forget();
      const error = asKvonceError(thrown);
      if (this.#closed.aborted) return undefined;
      return withOutcome(error, "not_applied");
    }
  }
}

/** Gives writes half of the timeout to finish, then signals every loss, and then causes it. */
export async function closeAll(registrars: Registrar[], timeoutMs: number): Promise<void> {
  const started = performance.now();
  const registrations = registrars.flatMap((registrar) => registrar.current ?? []);
  const isBusy = (): boolean => registrations.some(({ writes, term }) => writes.size > 0 && term.remainingMs() > 0);
  while (performance.now() < started + timeoutMs / 2 && isBusy()) {
    await sleepUntil(performance.now() + DRAIN_POLL_MS, undefined);
  }
  for (const { term } of registrations) term.end("the session was closed");
  await Promise.all(registrations.map((registration) => registration.close(msUntil(started + timeoutMs))));
}

export function notApplied(code: string, message: string, cause?: unknown): KvonceError {
  return errorFor(message, { code, outcome: "not_applied", cause });
}

export function aborted(signal: AbortSignal): KvonceError {
  return notApplied("CANCELLED", "the call was aborted", signal.reason);
}
