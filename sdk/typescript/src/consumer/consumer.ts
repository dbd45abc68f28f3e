// The decisions about a message that do not depend on the store or the broker.

import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";

import { type Data, toBytes } from "../core/bytes.js";
import { GiveUp, invalid, isRetryLater, KvonceError, RetryLater } from "../core/errors.js";
import { checkDuration, checkFields, checkFunction, checkUint64, optional } from "../core/validate.js";
import { RawFingerprint } from "../inbox/fingerprint.js";
import { requireIdentifying } from "../inbox/key-check.js";
import { Nesting } from "../inbox/nesting.js";
import { checkFinished } from "../inbox/result.js";
import type { History, Job } from "./job.js";
import { type Logger, Throttle } from "./log.js";
import { checkSource, Loop, type RunOptions, type Source } from "./loop.js";
import { BrokerMessage, type BrokerMessageInit, decide, type Decision, describe } from "./message.js";
import { Replay, type ReplayOptions, type ReplayReport } from "./replay.js";

const MAX_KEY_BYTES = 4096;
const MAX_HISTORIES = 10_000;
const WAIT_BACKOFF_MS = [50, 5000] as const;
/** A short wait for another worker is normal. */
const QUIET_WAITS = 3;
const SLOW_MS = 30_000;
const OPTIONS = ["key", "handler", "maxAttempts", "backoffMs", "fingerprint", "observer", "logger"];

export type Key = Data | number | bigint | null | undefined;

export interface ConsumerOptions<C> {
  /** Returns the message's business key. Any error except `RetryLater` dead-letters the message. */
  key: (message: BrokerMessage) => Key | Promise<Key>;
  /** Applies the message. Its result is ignored. */
  handler: (context: C, message: BrokerMessage) => unknown;
  /** Dead-letters a message after this many failures. Default: 20. 0 is no limit. */
  maxAttempts?: number | undefined;
  /** The first and the longest delay after a failure. Default: 1,000 and 60,000. */
  backoffMs?: readonly [number, number] | undefined;
  /** Returns data to compare instead of the body. */
  fingerprint?: ((message: BrokerMessage) => Data) | undefined;
  /** Receives every message with the decision about its attempt, for metrics. */
  observer?: ((message: BrokerMessage, decision: Decision) => unknown) | undefined;
  /** Default: `console`. */
  logger?: Logger | undefined;
}

export type Verdict = [status: Decision["status"], error?: unknown];

/** What `SqlConsumer` and `ClusterConsumer` have in common. */
export abstract class Consumer<C = never> {
  readonly name: string;
  /** @internal */
  readonly log: Throttle;
  /** @internal */
  protected readonly maxAttempts: number;
  readonly #options: ConsumerOptions<C>;
  readonly #backoffMs: readonly [number, number];
  readonly #histories = new Map<string, History>();

  /** @internal */
  protected constructor(name: Uint8Array, options: ConsumerOptions<C>, storeOptions: string[]) {
    checkFields("options", options, [...OPTIONS, ...storeOptions]);
    checkFunction("key", options.key);
    checkFunction("handler", options.handler);
    optional("fingerprint", options.fingerprint, checkFunction);
    const { backoffMs = [1000, 60_000], logger = console } = options;
    this.name = Buffer.from(name).toString();
    this.log = new Throttle(logger, this.name);
    this.maxAttempts = Number(optional("maxAttempts", options.maxAttempts, checkUint64) ?? 20);
    this.#backoffMs = [checkDuration("backoffMs[0]", backoffMs[0]), checkDuration("backoffMs[1]", backoffMs[1])];
    this.#options = options;
  }

  /** Consumes until `signal` aborts, or without it until SIGTERM or SIGINT. Throws configuration errors. */
  async run(source: Source, options: RunOptions = {}): Promise<void> {
    await new Loop(this, options).run(source);
  }

  /**
   * Attempts a message once, for a framework that owns the loop. Throws only configuration errors.
   * `signal` aborts a cluster's calls and its attempt's signal, or closes a pool's connection.
   */
  async attempt(message: BrokerMessageInit, options: { signal?: AbortSignal | undefined } = {}): Promise<Decision> {
    const decision = await this.attemptQuietly(toMessage(message), options.signal);
    if (decision.needsDeadLetter) {
      const { key, error } = decision;
      const cause = error instanceof Error ? error.cause : undefined;
      this.log.write("error", `dead-lettering message ${JSON.stringify(key)}: ${describe(error)}${stackOf(cause)}`);
    }
    if (decision.status === "stale") this.log.stale(decision.key);
    return decision;
  }

  /** Lets a rejected message run again. Any other message is unaffected. */
  async readmit(message: BrokerMessageInit): Promise<void> {
    const job = await this.identify(toMessage(message)).catch((error: unknown) => {
      if (error instanceof RetryLater) throw error;
      // Any other error means that the message has no key, and so no record to readmit.
    });
    if (job) await this.readmitJob(job);
  }

  /** Runs the source's dead letters through the handler. It is safe to interrupt and to repeat. */
  async replay(source: Source, options: ReplayOptions = {}): Promise<ReplayReport> {
    const replay = new Replay(this, options);
    checkSource(source);
    return replay.run(source.letters(this.name));
  }

  /** @internal */
  async attemptQuietly(message: BrokerMessage, signal?: AbortSignal): Promise<Decision> {
    const decision = await this.identify(message).then(
      (job) => this.#attemptJob(job, signal),
      (error: unknown) => {
        if (!(error instanceof RetryLater)) return decide(this.name, "dead_letter", error);
        return this.#postpone(["waiting", error], "", newHistory()); // The key may need a schema registry.
      },
    );
    try {
      await this.#options.observer?.(message, decision);
    } catch (error) {
      this.log.warn("the observer failed", describe(error));
    }
    return decision;
  }

  /** @internal Throws a KvonceError if the message can never be applied. */
  async identify(message: BrokerMessage): Promise<Job> {
    try {
      const key = toName("key", await this.#options.key(message), message);
      const fingerprint = toFingerprint(this.#options.fingerprint?.(message), message.body);
      return this.extend({ message, key, label: key.toString("utf8", 0, 200), fingerprint, history: newHistory() });
    } catch (error) {
      if (error instanceof RetryLater) throw error;
      throw invalid(`cannot identify the message: ${error instanceof KvonceError ? error.message : describe(error)}`);
    }
  }

  /** @internal Discards the result, which no redelivery reads, so that it need not be storable. */
  protected async runHandler(job: Job, context: C): Promise<void> {
    job.started = true;
    const nesting = new Nesting();
    try {
      checkFinished(await this.#options.handler(context, job.message));
      job.returned = true;
    } catch (error) {
      job.gaveUp = error instanceof GiveUp && !nesting.isNested(error);
      throw error;
    }
  }

  /** @internal Adds what the store needs to a job. */
  protected extend(job: Job): Job {
    return job;
  }

  /** @internal */
  protected abstract apply(job: Job, signal: AbortSignal | undefined): Promise<Verdict>;
  /** @internal */
  abstract readmitJob(job: Job): Promise<void>;
  /** @internal Reports whether the store would still know if the message was applied that long ago. */
  abstract canReplay(job: Job, ageMs: number): Promise<boolean>;
  /** @internal Deletes a batch of expired records, if the store needs that. Reports whether more remain. */
  clean?(): Promise<boolean>;
  /** @internal Throws InvalidArgumentError or AuthError for a wrong configuration, and any other error in an outage. */
  check?(): Promise<void>;
  /** @internal Waits for what the store still has to record, because the process may exit after `run`. */
  flush?(): Promise<unknown>;
  /** @internal */
  checkConcurrency?(concurrency: number): void;
  /** @internal Reports whether a failed attempt may have had a side effect. */
  mayHaveSent?(error: unknown): boolean;

  async #attemptJob(job: Job, signal: AbortSignal | undefined): Promise<Decision> {
    const name = job.key.toString("latin1");
    job.history = this.#histories.get(name) ?? job.history;
    const slow = setInterval(() => {
      this.log.warn("an attempt has not finished", `message ${JSON.stringify(job.label)}`);
    }, SLOW_MS).unref();
    const verdict = await this.apply(job, signal).finally(() => {
      clearInterval(slow);
    });
    const [status, error] = verdict;
    if (status !== "failed" && status !== "waiting") {
      this.#histories.delete(name);
      return decide(this.name, status, error, job.label);
    }
    if (this.#histories.size >= MAX_HISTORIES) this.#histories.clear(); // Other workers have finished most.
    this.#histories.set(name, job.history);
    return this.#postpone(verdict, job.label, job.history);
  }

  /** Logs why the message must be retried, and chooses its delay. */
  #postpone([status, error]: Verdict, key: string, history: History): Decision {
    const text = `message ${JSON.stringify(key)}`;
    if (status === "failed") {
      this.log.write("warn", `${text} failed: ${describe(error)}${history.failures ? "" : stackOf(error)}`);
    } else if (history.waits >= QUIET_WAITS || !(error instanceof KvonceError && error.code === "IN_PROGRESS")) {
      this.log.warn("a message is waiting", `${text}: ${describe(error)}`);
    }
    const retries = isFailure(status, error) ? history.failures++ : history.waits++;
    return decide(this.name, status, error, key, this.delayMs({ status, error }, retries));
  }

  /** @internal Chooses the delay of a message that has already been retried this many times. */
  delayMs({ status, error }: Pick<Decision, "status" | "error">, retries: number): number {
    const [first, longest] = isFailure(status, error) ? this.#backoffMs : WAIT_BACKOFF_MS;
    return Math.ceil(Math.min(longest, first * 2 ** retries) * (0.5 + Math.random() / 2));
  }
}

function isFailure(status: Decision["status"], error: unknown): boolean {
  return status === "failed" || isRetryLater(error);
}

function newHistory(): History {
  return { failures: 0, waits: 0, transientErrors: 0 };
}

function toMessage(message: BrokerMessageInit): BrokerMessage {
  return message instanceof BrokerMessage ? message : new BrokerMessage(message);
}

export function toName(kind: string, key: Key, message: BrokerMessage): Buffer {
  if (key === undefined || key === null) throw invalid(`it has no ${kind}`);
  if (typeof key === "number" && !Number.isSafeInteger(key)) {
    throw invalid(`the ${kind} ${key} is not a safe integer, so it may have been rounded; read it as text`);
  }
  if (typeof key === "string" && key.includes("\uFFFD")) {
    throw invalid(`its ${kind} contains U+FFFD, which replaces bytes that are not UTF-8; return it as bytes`);
  }
  const isNumber = typeof key === "number" || typeof key === "bigint";
  const bytes = Buffer.from(toBytes(`the ${kind}`, isNumber ? `${key}` : key));
  if (bytes.length < 1 || bytes.length > MAX_KEY_BYTES) {
    throw invalid(`its ${kind} has ${bytes.length} bytes, but must have 1 to ${MAX_KEY_BYTES}`);
  }
  return requireIdentifying(kind, bytes, { body: message.body, headers: message.properties.headers });
}

/** Returns the fingerprint that both stores derive from these options of `once`. */
function toFingerprint(data: Data | undefined, body: Buffer): RawFingerprint {
  if (data instanceof RawFingerprint) return data;
  const content = data === undefined ? body : toBytes("the fingerprint", data);
  return new RawFingerprint(createHash("sha256").update(content.length > 0 ? content : body).digest());
}

function stackOf(error: unknown): string {
  const frames = error instanceof Error ? error.stack?.match(/^ {4}at .*$/gm) : undefined;
  return frames ? `\n${frames.join("\n")}` : "";
}
