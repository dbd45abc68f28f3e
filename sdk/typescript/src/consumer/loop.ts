// Runs a source's messages through a consumer, in order within each lane.

import { AuthError, invalid, InvalidArgumentError } from "../core/errors.js";
import { Limiter } from "../core/limiter.js";
import { onAbort, settleBy, sleepUntil } from "../core/timing.js";
import { checkDurationOrZero, checkFields, checkSignal, checkUint64, optional } from "../core/validate.js";
import type { Throttle } from "./log.js";
import { type BrokerMessage, type Decision, describe, type Labels } from "./message.js";
import type { Letter } from "./replay.js";

const CLEAN_MS = 60_000;
/** How long a stop continues to copy dead letters. */
const COPY_MS = 5000;
const CLOSE_MS = 10_000;

export interface RunOptions {
  signal?: AbortSignal | undefined;
  /** The number of handlers that run at once. Default: 1. */
  concurrency?: number | undefined;
  /** How long a stop waits for the running handlers. Default: 20,000. */
  drainTimeoutMs?: number | undefined;
}

/** A `KafkaSource` or a `RabbitSource`. */
export abstract class Source {
  declare private readonly nominal: never;
  /** @internal Adds deliveries until `loop.closing` aborts. Throws only errors that a retry would repeat. */
  abstract receive(loop: Loop): Promise<void>;
  /** @internal Yields the dead letters that exist at the start. */
  abstract letters(consumer: string): AsyncGenerator<Letter>;
}

export interface Delivery {
  message: BrokerMessage;
  acknowledge(): void;
  /** Resolves once the broker has confirmed the dead letter. */
  copy(labels: Labels): Promise<void>;
  rejection?: Decision | undefined;
}

/** The deliveries of a partition or subscription. Set `lost` when the broker takes them back. */
export class Lane {
  readonly deliveries: Delivery[] = [];
  /** The size of the bodies. */
  size = 0;
  lost = false;
}

/** The part of `Consumer` that a loop uses. */
interface LoopConsumer {
  readonly name: string;
  readonly log: Throttle;
  attempt(message: BrokerMessage, options: { signal: AbortSignal }): Promise<Decision>;
  check?(): Promise<void>;
  checkConcurrency?(concurrency: number): void;
  clean?(): Promise<boolean>;
  flush?(): Promise<unknown>;
}

/** One call of `Consumer.run`. */
export class Loop {
  readonly concurrency: number;
  readonly #signal: AbortSignal | undefined;
  readonly #drainTimeoutMs: number;
  readonly #stopping = new AbortController();
  readonly #abandoning = new AbortController();
  readonly #closing = new AbortController();
  readonly #errors: unknown[] = [];
  readonly #tasks = new Set<Promise<void>>();
  readonly #attempts = new Set<Promise<unknown>>();
  readonly #handlers: Limiter;

  constructor(
    readonly consumer: LoopConsumer,
    options: RunOptions,
  ) {
    checkFields("options", options, ["signal", "concurrency", "drainTimeoutMs"]);
    this.concurrency = Number(optional("concurrency", options.concurrency, checkUint64) ?? 1);
    if (this.concurrency < 1 || this.concurrency > 1000) throw invalid("concurrency must be from 1 to 1000");
    consumer.checkConcurrency?.(this.concurrency);
    this.#handlers = new Limiter(this.concurrency);
    this.#signal = optional("signal", options.signal, checkSignal);
    this.#drainTimeoutMs = optional("drainTimeoutMs", options.drainTimeoutMs, checkDurationOrZero) ?? 20_000;
  }

  get closing(): AbortSignal {
    return this.#closing.signal;
  }

  add(lane: Lane, delivery: Delivery): void {
    lane.size += delivery.message.body.length;
    if (lane.deliveries.push(delivery) > 1) return;
    const task = this.#guard(this.#serve(lane)).finally(() => this.#tasks.delete(task));
    this.#tasks.add(task);
  }

  /** Waits before the next try of something that has failed this often. */
  pause(failures: number): Promise<void> {
    return sleepUntil(performance.now() + Math.min(5000, 100 * 2 ** failures), this.closing);
  }

  async run(source: Source): Promise<void> {
    checkSource(source);
    const stopListening = this.#listen();
    const receiving = this.#guard(this.#receive(source));
    void this.#keepClean();
    await sleepUntil(Infinity, this.#stopping.signal);
    if (!(await settleBy(Promise.allSettled(this.#attempts), performance.now() + this.#drainTimeoutMs))) {
      this.consumer.log.write("warn", "stopping although a handler is still running");
      this.#abandoning.abort();
    }
    await settleBy(Promise.all(this.#tasks), performance.now() + COPY_MS);
    this.#closing.abort();
    if (!(await settleBy(Promise.all([receiving, this.consumer.flush?.()]), performance.now() + CLOSE_MS))) {
      this.consumer.log.write("warn", "stopping although the broker or the store has not responded");
    }
    stopListening();
    if (this.#errors.length > 0) throw this.#errors[0];
  }

  /** Checks the store first, because each start that fails would count as a delivery of many messages. */
  async #receive(source: Source): Promise<void> {
    for (let failures = 0; !this.closing.aborted; failures++) {
      try {
        await this.consumer.check?.();
        break;
      } catch (error) {
        if (error instanceof InvalidArgumentError || error instanceof AuthError) throw error;
        this.consumer.log.warn("waiting for the inbox", describe(error));
        await this.pause(failures);
      }
    }
    await source.receive(this);
  }

  #listen(): () => void {
    const stop = (): void => {
      this.#stopping.abort();
    };
    if (this.#signal) return onAbort(this.#signal, stop);
    process.on("SIGTERM", stop).on("SIGINT", stop);
    return () => process.off("SIGTERM", stop).off("SIGINT", stop);
  }

  #guard(work: Promise<void>): Promise<void> {
    return work.catch((error: unknown) => {
      this.#errors.push(error);
      this.#stopping.abort();
    });
  }

  async #serve(lane: Lane): Promise<void> {
    for (let delivery = lane.deliveries[0]; delivery; delivery = lane.deliveries[0]) {
      const decision = delivery.rejection ?? (await this.#decide(lane, delivery.message));
      if (!decision || (decision.needsDeadLetter && !(await this.#copy(lane, delivery, decision)))) return;
      lane.deliveries.shift();
      lane.size -= delivery.message.body.length;
      delivery.acknowledge();
    }
  }

  /** A message that waits for a retry occupies no handler. */
  async #decide(lane: Lane, message: BrokerMessage): Promise<Decision | undefined> {
    for (;;) {
      const decision = await this.#inTurn(() => this.#attempt(lane, message));
      if (!decision?.retry) return decision;
      await sleepUntil(performance.now() + decision.delayMs, this.#stopping.signal);
    }
  }

  async #inTurn<T>(work: () => Promise<T>): Promise<T> {
    await this.#handlers.acquire(Infinity, undefined);
    try {
      return await work();
    } finally {
      this.#handlers.release();
    }
  }

  async #attempt(lane: Lane, message: BrokerMessage): Promise<Decision | undefined> {
    if (lane.lost || this.#stopping.signal.aborted) return undefined;
    const attempt = this.consumer.attempt(message, { signal: this.#abandoning.signal });
    this.#attempts.add(attempt);
    return attempt.finally(() => this.#attempts.delete(attempt));
  }

  async #copy(lane: Lane, delivery: Delivery, { headers, key }: Decision): Promise<boolean> {
    for (let failures = 0; !lane.lost && !this.closing.aborted; failures++) {
      try {
        await delivery.copy(headers);
        return true;
      } catch (error) {
        const detail = `message ${JSON.stringify(key)}: ${describe(error)}`;
        this.consumer.log.warn("cannot publish a dead letter, so the message is kept", detail);
        await this.pause(failures);
      }
    }
    return false;
  }

  /**
   * Deletes expired rows periodically until the loop stops. Each cleanup occupies a handler's slot,
   * because the application may have only one database connection.
   */
  async #keepClean(): Promise<void> {
    const { signal } = this.#stopping;
    for (let hasMore = false; this.consumer.clean; ) {
      await sleepUntil(performance.now() + (hasMore ? 20 : CLEAN_MS * (0.5 + Math.random())), signal);
      if (signal.aborted) return;
      hasMore = await this.#inTurn(async () => (await this.consumer.clean?.()) ?? false).catch((error: unknown) => {
        this.consumer.log.warn("cannot delete expired rows", describe(error));
        return false;
      });
    }
  }
}

export function checkSource(source: unknown): void {
  if (!(source instanceof Source)) throw invalid("source must be a KafkaSource or a RabbitSource");
}
