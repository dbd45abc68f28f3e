// Chooses how each of a client's writes is deduplicated.

import { checkIdempotencyKey } from "../core/validate.js";
import type { ClientWrite } from "./default-request.js";
import { NewWrite } from "./new-write.js";
import { repeatWrite } from "./repeated-write.js";
import type { Limits } from "./request.js";
import { asKvonceError } from "./sequenced-request.js";
import { looksLikeTicket, parseTicket } from "./ticket.js";
import type { Transport } from "./transport.js";

/** Checks a caller's idempotency key, which may be a ticket. `send` checks a ticket's format. */
export function checkKeyOrTicket(name: string, value: unknown): string {
  return looksLikeTicket(value) ? value : checkIdempotencyKey(name, value);
}

export class ClientWrites {
  readonly #transport: Transport;
  readonly #scope: string;

  constructor(transport: Transport, scope: string) {
    this.#transport = transport;
    this.#scope = scope;
  }

  send<T>(write: ClientWrite<T>, idempotencyKey: string | undefined, limits: Limits): Promise<T> {
    if (idempotencyKey === undefined) {
      return write.onlyReads ? this.#read(write, limits) : this.#newWrite(write, limits).run();
    }
    if (looksLikeTicket(idempotencyKey)) {
      return repeatWrite(this.#transport, write, parseTicket(idempotencyKey), limits);
    }
    return this.#transport.send({ ...write, kind: "write", idempotencyKey }, limits);
  }

  /** Sends a transaction of gets. Only nodes of 0.11.0 require that it is deduplicated. */
  async #read<T>(txn: ClientWrite<T>, limits: Limits): Promise<T> {
    const asWrite = this.#newWrite(txn, limits);
    try {
      return await this.#transport.send({ ...txn, kind: "read", commits: true }, limits);
    } catch (error) {
      if (asKvonceError(error).code !== "IDEMPOTENCY_KEY_REQUIRED") throw error;
      return asWrite.run();
    }
  }

  #newWrite<T>(write: ClientWrite<T>, limits: Limits): NewWrite<T> {
    return new NewWrite(this.#transport, this.#scope, write, limits);
  }
}
