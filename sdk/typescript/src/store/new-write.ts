// A write without an idempotency key: it goes through the client registry if that can take it, and
// otherwise uses a generated key.

import { errorFor, KvonceError } from "../core/errors.js";
import { msUntil } from "../core/timing.js";
import { type ClientWrite, withKey } from "./default-request.js";
import { countFallback } from "./fallback-warning.js";
import { randomHex } from "./identity.js";
import { NumberedWrite } from "./numbered-write.js";
import type { Limits } from "./request.js";
import { sizeFailure } from "./request-size.js";
import { isRejection, registrarFor, type SharedRegistrar } from "./shared-registrar.js";
import type { SharedRegistration } from "./shared-registration.js";
import type { Transport } from "./transport.js";

/** A write that was sent with less of its timeout left would probably end as unknown. */
const MIN_SHARE_OF_TIMEOUT = 0.1;

export class NewWrite<T> {
  readonly #transport: Transport;
  readonly #scope: string;
  readonly #write: ClientWrite<T>;
  readonly #limits: Limits;
  readonly #deadline: number;
  /** Also the idempotency key of a fallback, and of an error whose write was never sent. */
  readonly #salt = randomHex();

  /** The timeout starts now, although `run` may be called later. */
  constructor(transport: Transport, scope: string, write: ClientWrite<T>, limits: Limits) {
    this.#transport = transport;
    this.#scope = scope;
    this.#write = write;
    this.#limits = limits;
    this.#deadline = performance.now() + limits.timeoutMs;
  }

  async run(): Promise<T> {
    this.#checkSize();
    for (;;) {
      const registrar = registrarFor(this.#scope);
      const registration = registrar.result ?? (await this.#register(registrar));
      if (registration instanceof KvonceError) {
        if (isRejection(registration)) return this.#fallBack(registration);
        throw this.#notApplied(registration);
      }
      const numbered = new NumberedWrite(this.#transport, registration, this.#write, this.#salt);
      const result = await numbered.send(this.#remainingLimits());
      if (result.kind === "succeeded") return result.value;
      if (result.kind === "rejected") return this.#fallBack(result.cause);
    }
  }

  async #register(registrar: SharedRegistrar): Promise<SharedRegistration | KvonceError> {
    const otherRequest = registrar.otherRequest(this.#transport, this.#remainingLimits());
    if (otherRequest) await otherRequest;
    return registrar.result ?? registrar.register(this.#transport, this.#remainingLimits());
  }

  /** The transport checks this too, but only after the write has registered. */
  #checkSize(): void {
    const oversized = sizeFailure(this.#write.path, this.#write.body);
    if (oversized) throw this.#notApplied(errorFor(oversized.message, oversized));
  }

  #fallBack(cause: KvonceError): Promise<T> {
    const limits = this.#remainingLimits(cause);
    countFallback(cause);
    return this.#transport.send({ ...this.#write, kind: "write", idempotencyKey: this.#salt }, limits);
  }

  /** Returns the limits of the next step, or throws if too little time remains for one. */
  #remainingLimits(cause?: KvonceError): Limits {
    const { timeoutMs, signal } = this.#limits;
    const remainingMs = msUntil(this.#deadline);
    if (remainingMs > timeoutMs * MIN_SHARE_OF_TIMEOUT && performance.now() < this.#deadline) {
      return { timeoutMs: remainingMs, signal };
    }
    const message = `too little of the timeout of ${timeoutMs} ms remained to send the write`;
    const details = { code: "UNAVAILABLE", outcome: "not_applied", cause, idempotencyKey: this.#salt } as const;
    throw errorFor(cause ? `${message}; ${cause.message}` : message, details);
  }

  #notApplied(error: KvonceError): KvonceError {
    return withKey(error, "not_applied", this.#salt);
  }
}
