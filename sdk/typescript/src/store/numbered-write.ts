// A default write under one shared registration, from taking its number to settling it.

import { Buffer } from "node:buffer";

import { KvonceError } from "../core/errors.js";
import { msUntil } from "../core/timing.js";
import { type ClientWrite, DefaultRequest, unknowable, withKey, withoutResponse } from "./default-request.js";
import { upkeepRequest } from "./identity.js";
import { type Instant, now } from "./lifetime.js";
import type { Limits, Reply } from "./request.js";
import { asKvonceError, type Position, SequencedRequest } from "./sequenced-request.js";
import type { SharedRegistration } from "./shared-registration.js";
import { formatTicket, RECORDS_NOT_APPLIED } from "./ticket.js";
import type { Transport } from "./transport.js";

const MAX_ACKNOWLEDGMENT_MS = 1000;

const ENDS_REGISTRATION = [
  "CLIENT_EXPIRED",
  "UNKNOWN_CLIENT",
  "WRONG_CLUSTER",
  "WRONG_SECRET",
  "STALE_SEQUENCE",
  "SEQUENCE_REUSED",
];
/** With `not_applied`, these blame the registry. Any other code is the write's own result. */
const REGISTRY_FAILURES = ["CLIENT_EXPIRED", "CANCELLED"];
/**
 * These show only that the attempt which got them did not run. A number is reused if another copy
 * of a virtual machine's snapshot took it. Only that copy may acknowledge it, so it is never
 * settled.
 */
const ATTEMPT_FAILURES = ["WRONG_CLUSTER", "WRONG_SECRET", "SEQUENCE_REUSED"];

export type NumberedResult<T> =
  | { kind: "succeeded"; value: T }
  /** The registration became unusable before the write left the client's queue. */
  | { kind: "unnumbered" }
  /** The registry could not take the write, which never ran and never will. */
  | { kind: "rejected"; cause: KvonceError };

export class NumberedWrite<T> {
  readonly #transport: Transport;
  readonly #registration: SharedRegistration;
  readonly #write: ClientWrite<T>;
  readonly #salt: string;
  readonly #request: DefaultRequest;
  /** 0 until the write leaves the client's queue. */
  #sequence = 0;
  #sent: Instant | undefined;
  #foundUnusable = false;

  constructor(transport: Transport, registration: SharedRegistration, write: ClientWrite<T>, salt: string) {
    this.#transport = transport;
    this.#registration = registration;
    this.#write = write;
    this.#salt = salt;
    this.#request = new DefaultRequest(new SequencedRequest(registration.identity, salt, () => this.#position()));
  }

  /** Throws the caller's error if the write must not be sent in another way. */
  async send(limits: Limits): Promise<NumberedResult<T>> {
    const deadline = performance.now() + limits.timeoutMs;
    const { method, path, body } = this.#write;
    const command = { method, path, body, decode: (reply: Reply) => this.#decode(reply) };
    const result = await this.#request.send(this.#transport, command, limits, () => this.#takeNumber());
    if (this.#foundUnusable) return { kind: "unnumbered" };
    const isResolved = !(result instanceof KvonceError) || result.outcome === "not_applied";
    if (isResolved) this.#settleResolved();
    const mustAcknowledge = isResolved && this.#sequence > 0 && this.#registration.needsAcknowledgment();
    if (mustAcknowledge) await this.#acknowledge(deadline, limits.signal);
    if (result instanceof KvonceError) return this.#fail(result);
    return { kind: "succeeded", value: result.value };
  }

  #takeNumber(): boolean {
    this.#foundUnusable = !this.#registration.isUsable();
    if (this.#foundUnusable) return false;
    this.#sequence = this.#registration.assign();
    this.#sent = now();
    return true;
  }

  #position(): Position {
    return { sequence: this.#sequence, firstOutstanding: this.#registration.numbers.firstOutstanding };
  }

  #decode(reply: Reply): T {
    const value = this.#write.decode(reply);
    this.#registration.noteResponse(this.#sequence, Buffer.byteLength(reply.body));
    return value;
  }

  #settleResolved(): void {
    if (this.#sent) this.#registration.noteActivity(this.#sent);
    this.#registration.numbers.settle(this.#sequence);
  }

  /** The write is decided whatever happens here. After a failure, the responses expire. */
  async #acknowledge(deadline: number, signal: AbortSignal | undefined): Promise<void> {
    const { identity, numbers } = this.#registration;
    const limits = { timeoutMs: Math.min(msUntil(deadline), MAX_ACKNOWLEDGMENT_MS), signal };
    await this.#transport.send(upkeepRequest("keepalive", identity, numbers), limits).catch(asKvonceError);
  }

  #fail(error: KvonceError): NumberedResult<T> {
    if (ENDS_REGISTRATION.includes(error.code)) this.#registration.retire();
    if (this.#wasRejectedByRegistry(error)) return { kind: "rejected", cause: this.#request.causeOf(error) };
    if (!this.#request.maybeSent) {
      this.#registration.numbers.settle(this.#sequence);
      throw withKey(error, "not_applied", this.#salt);
    }
    // A repeat must not give a declined write a second chance.
    if (error.outcome === "not_applied") throw withKey(error, "not_applied", this.#ticket(RECORDS_NOT_APPLIED));
    this.#registration.noteUnresolved();
    throw this.#withTicket(error);
  }

  #wasRejectedByRegistry({ code, outcome }: KvonceError): boolean {
    if (outcome === "not_applied") return REGISTRY_FAILURES.includes(code);
    return ATTEMPT_FAILURES.includes(code) && !this.#request.maybeAppliedEarlier;
  }

  #ticket(firstOutstanding: bigint): string {
    const { identity } = this.#registration;
    return formatTicket({ identity, sequence: BigInt(this.#sequence), firstOutstanding, salt: this.#salt });
  }

  #withTicket(error: KvonceError): KvonceError {
    const ticket = this.#ticket(BigInt(this.#registration.numbers.firstOutstanding));
    if (error.outcome !== "applied") return withKey(error, error.outcome, ticket);
    if (this.#request.maybeAppliedEarlier) return withoutResponse(error, this.#write, ticket);
    // A tombstone has no salts, so the applied write may be that of a snapshot's other copy.
    return unknowable(error, "another copy of this process may have used the write's sequence number", ticket);
  }
}
