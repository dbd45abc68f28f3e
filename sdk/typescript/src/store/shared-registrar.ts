// Creates the registrations that a process's clients share, one at a time for each scope.

import { Buffer } from "node:buffer";

import { percentEncode } from "../core/bytes.js";
import { KvonceError } from "../core/errors.js";
import { settleBy } from "../core/timing.js";
import { defaultName } from "./default-name.js";
import { randomHex, registerRequest } from "./identity.js";
import type { Limits, Request } from "./request.js";
import { asKvonceError } from "./sequenced-request.js";
import { SharedRegistration } from "./shared-registration.js";
import type { Transport } from "./transport.js";

/** How long writes assume that the registry would reject the process again. */
const REJECTION_MS = 1000;
/** Allows for a registration that is slower than the latest write. */
const WAIT_MARGIN_MS = 100;

const registrarByScope = new Map<string, SharedRegistrar>();

/** Returns the scope's registrar, which is a new one if the previous one is of no more use. */
export function registrarFor(scope: string): SharedRegistrar {
  const current = registrarByScope.get(scope);
  if (current?.isUsable()) return current;
  for (const [otherScope, other] of registrarByScope) {
    if (other.isDisposable()) registrarByScope.delete(otherScope);
  }
  const registrar = new SharedRegistrar();
  registrarByScope.set(scope, registrar);
  return registrar;
}

/** Whether a write with an idempotency key may succeed, although registering has failed. */
export function isRejection({ status = 0, code }: KvonceError): boolean {
  const isPermanent = status >= 300 && status < 500 && status !== 408 && status !== 429;
  return (isPermanent || status === 507) && code !== "UNAUTHENTICATED";
}

/**
 * Obtains one registration. Concurrent writes each request it with the same secret, so that none
 * depends on another's client, timeout or signal.
 */
export class SharedRegistrar {
  readonly #secret = randomHex();
  readonly #query = `name=${percentEncode(Buffer.from(defaultName()))}`;
  #registration: SharedRegistration | undefined;
  #rejection: { error: KvonceError; until: number } | undefined;
  #callsInProgress = 0;
  #firstRequest: Promise<unknown> | undefined;

  /** The registration, or else the error with which it was rejected. */
  get result(): SharedRegistration | KvonceError | undefined {
    return this.#registration ?? this.#rejection?.error;
  }

  isUsable(): boolean {
    if (this.#registration) return this.#registration.isUsable();
    return !this.#rejection || performance.now() < this.#rejection.until;
  }

  /** Includes a registrar whose calls have all failed, or each invalid token would leak one. */
  isDisposable(): boolean {
    return this.result ? !this.isUsable() : this.#callsInProgress === 0;
  }

  /**
   * Returns a brief wait if another call is registering. Otherwise each of a busy process's writes
   * would ask for every new registration. A client's first write does not wait.
   */
  otherRequest(transport: Transport, { timeoutMs, signal }: Limits): Promise<unknown> | undefined {
    const delayMs = transport.writeDelayMs.get(0);
    if (!this.#firstRequest || delayMs === 0) return undefined;
    const waitMs = Math.min(2 * delayMs + WAIT_MARGIN_MS, timeoutMs / 2);
    return settleBy(this.#firstRequest, performance.now() + waitMs, signal);
  }

  /** Returns this call's error only if no other call has succeeded meanwhile. */
  register(transport: Transport, limits: Limits): Promise<SharedRegistration | KvonceError> {
    const request = this.#register(transport, limits);
    this.#firstRequest ??= request;
    return request;
  }

  async #register(transport: Transport, limits: Limits): Promise<SharedRegistration | KvonceError> {
    this.#callsInProgress++;
    const result = await transport.send(this.#request(), limits).catch(asKvonceError);
    this.#callsInProgress--;
    if (result instanceof KvonceError && isRejection(result)) {
      this.#rejection = { error: result, until: performance.now() + REJECTION_MS };
    }
    return this.#registration ?? result;
  }

  /** Decoding stores the registration, because the next request leaves the queue right after it. */
  #request(): Request<SharedRegistration> {
    const request = registerRequest(this.#secret, this.#query);
    return {
      ...request,
      commits: true,
      onDequeue: () => !this.#registration,
      decode: (reply) => (this.#registration ??= new SharedRegistration(request.decode(reply))),
    };
  }
}
