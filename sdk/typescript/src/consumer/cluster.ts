// The consumer whose handler runs under a grant of the cluster's inbox.

import { Buffer } from "node:buffer";

import { Client } from "../client.js";
import { type Data, toKey } from "../core/bytes.js";
import { AuthError, Declined, GiveUp, HandlerError, invalid, InvalidArgumentError } from "../core/errors.js";
import { isRetryLater, KvonceError, NotSent } from "../core/errors.js";
import { type JsonObject, readInteger, readObjects, readString } from "../core/json.js";
import { isTxnBlocked } from "../inbox/grant.js";
import type { Attempt } from "../inbox/once.js";
import type { OnceOptions } from "../store/options.js";
import { Consumer, type ConsumerOptions, type Verdict } from "./consumer.js";
import type { Job } from "./job.js";

const ONCE_OPTIONS = ["rerunnable", "idempotencyWindowMs", "leaseMs", "maxCrashes"] as const;

/**
 * Set either `rerunnable` or `idempotencyWindowMs`, which is 0 if the downstream system does not
 * deduplicate requests.
 */
export type ClusterConsumerOptions = ConsumerOptions<Attempt> & Pick<OnceOptions, (typeof ONCE_OPTIONS)[number]>;

/** Runs `handler(attempt, message)` for each message, as `Client.once` does. The caller closes the client. */
export class ClusterConsumer extends Consumer<Attempt> {
  readonly #client: Client;
  readonly #consumer: Uint8Array;
  readonly #once: OnceOptions;
  /** A rejection that stops the consumer, because each later message would also become uncertain. */
  #blocked: KvonceError | undefined;

  /** All processes that handle the same messages must use the same `consumer`. */
  constructor(client: Client, consumer: Data, options: ClusterConsumerOptions) {
    super(toKey("consumer", consumer), options, [...ONCE_OPTIONS]);
    if (!(client instanceof Client)) throw invalid("client must be a Client");
    const { rerunnable, idempotencyWindowMs, leaseMs, maxCrashes } = options;
    if (!rerunnable && idempotencyWindowMs === undefined) {
      throw invalid(
        "set rerunnable if the handler is safe to run again, or else idempotencyWindowMs; " +
          "with a window of 0, every failure makes its message uncertain",
      );
    }
    this.#client = client;
    this.#consumer = toKey("consumer", consumer);
    this.#once = { rerunnable, idempotencyWindowMs, leaseMs, maxCrashes, maxAttempts: this.maxAttempts, waitMs: 0 };
  }

  /** @internal */
  override checkConcurrency(concurrency: number): void {
    if (this.#once.maxCrashes && concurrency > 1) {
      throw invalid("maxCrashes requires a concurrency of 1, or a crash would count against other messages");
    }
  }

  /** @internal Rejects a key that cannot be sent in a URL. */
  protected override extend(job: Job): Job {
    toKey("key", job.key);
    return job;
  }

  /** @internal */
  override async check(): Promise<void> {
    await this.#client.inboxRequest("consumer", [this.#consumer]);
  }

  /** @internal */
  override flush(): Promise<unknown> {
    return this.#client.reportsSettled();
  }

  /** @internal */
  override mayHaveSent(error: unknown): boolean {
    return !(this.#once.rerunnable === true || error instanceof NotSent || (error instanceof GiveUp && error.notSent));
  }

  /** @internal */
  protected async apply(job: Job, signal: AbortSignal | undefined): Promise<Verdict> {
    if (this.#blocked) throw this.#blocked;
    const options = { ...this.#once, body: job.message.body, fingerprint: job.fingerprint, signal };
    try {
      await this.#client.handle(this.#consumer, job.key, (attempt) => this.runHandler(job, attempt), options);
    } catch (error) {
      if (error instanceof KvonceError) {
        if (isBlocked(job, error) && this.#once.idempotencyWindowMs === 0) throw (this.#blocked = error);
        return verdictOf(job, error);
      }
      // The next attempt finds out if the message has become uncertain.
      const counts = job.started && !isRetryLater(error) && !signal?.aborted;
      if (!(error instanceof Declined)) return [counts ? "failed" : "waiting", error];
    }
    return [job.started ? "applied" : "duplicate"];
  }

  /** @internal Skips a message that an operator has resolved as dead, as `kvclient inbox retry --all` does. */
  async readmitJob(job: Job): Promise<void> {
    const letter = await this.#deadLetter(job);
    if (letter?.reason !== "rejected" || letter.retried) return;
    const fields = { fingerprint: hex(job.fingerprint), if_version: readString(letter, "version") };
    await this.#client.inboxRequest("retry", [this.#consumer, job.key], fields);
  }

  /** @internal */
  async canReplay(job: Job, ageMs: number): Promise<boolean> {
    const consumer = await this.#client.inboxRequest("consumer", [this.#consumer]);
    if (consumer.retention_ms === undefined) {
      const text =
        "the cluster has no keys of this consumer, so their retention is unknown; declare it with " +
        "`kvclient inbox consumer NAME --retention DURATION`";
      throw new KvonceError(text, { code: "NOT_FOUND", outcome: "not_applied" });
    }
    const retentionMs = Number(readInteger(consumer, "retention_ms"));
    if (ageMs < retentionMs) return true;
    const record = await this.#client.inboxRequest("message", [this.#consumer, job.key]);
    if (record.state !== undefined && record.state !== "unrecorded") {
      // A completed record prevents a second effect only if it outlasts the replay's attempt, so at
      // least half of its retention must remain.
      return record.state !== "completed" || Number(readInteger(record, "age_ms")) < retentionMs / 2;
    }
    return Boolean((await this.#deadLetter(job))?.retried);
  }

  async #deadLetter({ key, fingerprint }: Job): Promise<JsonObject | undefined> {
    const page = { dead_letters: [], ...(await this.#client.inboxRequest("dead-letters", [this.#consumer, key])) };
    return readObjects(page, "dead_letters").find((each) => each.fingerprint === hex(fingerprint));
  }
}

/** Reports whether a permission, the feature level or a quota has rejected the staged transaction. */
function isBlocked(job: Job, error: unknown): boolean {
  return isTxnBlocked(job.returned && error instanceof HandlerError ? error.cause : undefined);
}

function verdictOf(job: Job, error: KvonceError): Verdict {
  if (error.needsDeadLetter) return ["dead_letter", error];
  if (error.action === "ack") return error.code === "STALE" ? ["stale", error] : ["duplicate"];
  if (error instanceof HandlerError) return [isBlocked(job, error) || isRetryLater(error) ? "waiting" : "failed", error];
  const lasts = error instanceof InvalidArgumentError || error instanceof AuthError || error.code === "CLIENT_CLOSED";
  if (lasts && !job.started) throw error;
  return ["waiting", error];
}

function hex(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString("hex");
}
