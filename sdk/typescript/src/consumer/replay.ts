// Runs dead letters through a consumer's handler, after an operator has fixed the cause of their
// failure.
//
// A dead letter is a copy of a message that the consumer could not apply, with headers that give
// the reason. A replay must not apply a message twice. So it runs a letter only if the letter
// belongs to this consumer, yields the original key, and is so recent that the inbox would still
// have a record of that key. It removes the letters that end up applied, and leaves all others in
// their queue.

import { setTimeout } from "node:timers/promises";

import { HandlerError, invalid, KvonceError, RetryLater } from "../core/errors.js";
import { checkFields } from "../core/validate.js";
import type { Job } from "./job.js";
import type { Throttle } from "./log.js";
import { CODE_HEADER, CONSUMER_HEADER, describe, headerValue, REASON_HEADER } from "./message.js";
import type { BrokerMessage, Decision, Labels } from "./message.js";

/** A timestamp that is further in the future than this is ignored. */
const MAX_CLOCK_SKEW_MS = 300_000;
/** A replay stops after this many failures in a row that may have had a side effect. */
const MAX_UNKNOWN_OUTCOMES = 5;
/** The interval between the log's progress reports. */
const PROGRESS_MS = 5000;
/** Maps the code of an inbox's error to the reason in the report. */
const SKIPPED_AS: Labels = { CONFLICT: "conflict", DEAD: "rejected", UNCERTAIN: "uncertain", STALE: "stale" };

export interface ReplayOptions {
  /** Also runs the messages that gave up or exhausted their attempts. */
  readmit?: boolean | undefined;
  /** Also runs the dead letters that name no consumer. */
  unlabeled?: boolean | undefined;
}

export interface ReplayReport {
  applied: number;
  duplicates: number;
  /** The dead letters that the replay left, by reason. */
  skipped: Record<string, number>;
}

/** A dead letter, as a broker's adapter has read it. */
export interface Letter {
  /**
   * The original message. If the letter does not record its topic or exchange, the adapter has
   * guessed it.
   */
  message: BrokerMessage;
  /**
   * After such a guess, the same message with a different guess. It shows whether the key depends
   * on the guess.
   */
  variant: BrokerMessage | undefined;
  /** The headers that were added when the message was dead-lettered. */
  labels: Labels;
  /**
   * When the message was published or dead-lettered, in milliseconds since 1970. An unknown time is
   * NaN.
   */
  times: number[];
  /** Whether it comes from a topic or queue that this consumer does not read. */
  isForeign: boolean;
  /** Removes the letter, or leaves it for another replay. */
  settle(remove: boolean): Promise<void> | void;
}

/** The part of `Consumer` that a replay uses. A `Job` is a message with its key and fingerprint. */
interface ReplayConsumer {
  readonly name: string;
  readonly log: Throttle;
  identify(message: BrokerMessage): Promise<Job>;
  /** Reports whether the inbox would still know if the message was applied that long ago. */
  canReplay(job: Job, ageMs: number): Promise<boolean>;
  /** Lets a message run again that the inbox has rejected permanently. */
  readmitJob(job: Job): Promise<void>;
  /** Attempts a message once, without logging the result. */
  attemptQuietly(message: BrokerMessage): Promise<Decision>;
  /** Reports whether a failed attempt may have had an external side effect. */
  mayHaveSent?(error: unknown): boolean;
}

/** Why a letter stays in its queue. */
class Skip {
  constructor(
    /** A key of `ReplayReport.skipped`. */
    readonly reason: string,
    /** The explanation for the log. */
    readonly detail: string,
  ) {}
}

/** One pass over a dead-letter queue, one letter at a time. */
export class Replay {
  readonly #report: ReplayReport = { applied: 0, duplicates: 0, skipped: {} };
  /** The failures that may have had a side effect, since a message was last applied. */
  #unknownOutcomes = 0;

  constructor(
    private readonly consumer: ReplayConsumer,
    private readonly options: ReplayOptions,
  ) {
    checkFields("options", options, ["readmit", "unlabeled"]);
  }

  async run(letters: AsyncIterable<Letter>): Promise<ReplayReport> {
    let reportAt = performance.now() + PROGRESS_MS;
    for await (const letter of letters) {
      await this.#replay(letter);
      this.#stopIfDownstreamIsFailing();
      if (performance.now() >= reportAt) {
        reportAt = performance.now() + PROGRESS_MS;
        this.consumer.log.write("info", `replaying dead letters: ${JSON.stringify(this.#report)}`);
      }
    }
    return this.#report;
  }

  async #replay(letter: Letter): Promise<void> {
    const jobOrSkip = await this.#checkLetter(letter);
    const skip = jobOrSkip instanceof Skip ? jobOrSkip : await this.#attempt(jobOrSkip);
    if (skip) this.#recordSkip(skip);
    const isApplied = skip === undefined;
    await letter.settle(isApplied);
  }

  #recordSkip({ reason, detail }: Skip): void {
    const { skipped } = this.#report;
    skipped[reason] = (skipped[reason] ?? 0) + 1;
    this.consumer.log.write("warn", `leaving a dead letter as ${reason}: ${detail}`);
  }

  /**
   * Each such failure needs an operator's decision, and an outage would cause one for every
   * remaining letter.
   */
  #stopIfDownstreamIsFailing(): void {
    if (this.#unknownOutcomes < MAX_UNKNOWN_OUTCOMES) return;
    const text =
      `${this.#unknownOutcomes} messages in a row failed and may have been sent; ` +
      `check the downstream system, and replay again (${JSON.stringify(this.#report)})`;
    throw new HandlerError(text, { code: "HANDLER_FAILED", outcome: "unknown" });
  }

  /** Returns the letter's job if it is safe to run. */
  async #checkLetter(letter: Letter): Promise<Job | Skip> {
    const notOurs = this.#checkOwner(letter);
    if (notOurs) return notOurs;
    let job: Job;
    try {
      job = await this.#identify(letter);
    } catch (error) {
      if (error instanceof KvonceError) return new Skip("invalid", error.message);
      if (!(error instanceof RetryLater)) throw error;
      return new Skip("invalid", `cannot identify the message yet: ${describe(error)}`);
    }
    const isRetained = await this.consumer.canReplay(job, keyAgeMs(letter));
    if (isRetained) return job;
    const risk = "may have expired so that the message could be applied twice";
    return new Skip("too_old", `the key ${JSON.stringify(job.label)} was discarded, or ${risk}`);
  }

  /** Several consumers may share a dead-letter queue, and each has its own record of the keys. */
  #checkOwner(letter: Letter): Skip | undefined {
    const owner = letter.labels[CONSUMER_HEADER];
    const hasOtherOwner = owner !== undefined && owner !== headerValue(this.consumer.name);
    if (letter.isForeign || hasOtherOwner) {
      return new Skip("other_consumer", `it comes from another consumer or source (${JSON.stringify(owner ?? null)})`);
    }
    if (owner === undefined && !this.options.unlabeled) {
      return new Skip("unlabeled", "if it belongs to this consumer, replay with the option unlabeled");
    }
    return undefined;
  }

  /**
   * Throws if the key or the fingerprint depends on a guess, because a wrong one would hide a
   * duplicate.
   */
  async #identify({ message, variant }: Letter): Promise<Job> {
    const job = await this.consumer.identify(message);
    if (!variant) return job;
    const other = await this.consumer.identify(variant);
    const isSame = job.key.equals(other.key) && job.fingerprint.join() === other.fingerprint.join();
    if (isSame) return job;
    throw invalid("its key depends on the message's origin, which the dead letter does not record");
  }

  /**
   * Waits while the inbox is busy or unavailable, but does not repeat a handler that has failed.
   */
  async #attempt(job: Job): Promise<Skip | undefined> {
    if (this.options.readmit) await this.consumer.readmitJob(job);
    for (;;) {
      const decision = await this.consumer.attemptQuietly(job.message);
      const mustWait = decision.status === "waiting" && !isStoppedByOperator(decision);
      if (!mustWait) return this.#recordDecision(decision);
      if (decision.code === "INBOX_FULL") throw decision.error; // The consumer is paused, or out of quota.
      await setTimeout(decision.delayMs);
    }
  }

  /** Returns a `Skip` unless the message has been applied, now or earlier. */
  #recordDecision(decision: Decision): Skip | undefined {
    const { status, code, error, key } = decision;
    if (status === "applied") {
      this.#report.applied++;
      this.#unknownOutcomes = 0;
      return undefined;
    }
    if (status === "duplicate") {
      this.#report.duplicates++;
      return undefined;
    }
    if (status === "failed" && this.consumer.mayHaveSent?.(error)) this.#unknownOutcomes++;
    const needsReadmit = code === "DEAD" && !this.options.readmit;
    const remedy = needsReadmit ? "; to run it again, replay with the option readmit" : "";
    return new Skip(skipReason(decision), `message ${JSON.stringify(key)}: ${describe(error)}${remedy}`);
  }
}

function skipReason(decision: Decision): string {
  if (decision.status === "failed") return "failed";
  if (isStoppedByOperator(decision)) return "stopped";
  return SKIPPED_AS[decision.code] ?? "invalid";
}

function isStoppedByOperator({ error }: Decision): boolean {
  return error instanceof KvonceError && error.stopped;
}

/**
 * Returns how long ago the message's key may first have been used, or Infinity if that is unknown.
 */
function keyAgeMs({ labels, times }: Letter): number {
  if (mayHaveEarlierRecord(labels)) return Infinity;
  const plausible = times.filter((time) => time > 0 && time < Date.now() + MAX_CLOCK_SKEW_MS);
  if (plausible.length === 0) return Infinity;
  return Date.now() - Math.min(...plausible);
}

/**
 * Reports whether an existing record of the key may have caused the dead letter. It can be older
 * than the message.
 */
function mayHaveEarlierRecord(labels: Labels): boolean {
  const reason = labels[REASON_HEADER] ?? "";
  const lostItsReason = CONSUMER_HEADER in labels && !reason;
  if (lostItsReason) return true;
  // Workers of earlier releases write the code only in the reason, as "operation: CODE text".
  const codeInReason = /: ([^ :]*)/.exec(reason)?.[1];
  const codes = [labels[CODE_HEADER], codeInReason];
  return codes.some((code) => code === "CONFLICT" || code === "DEAD" || code === "UNCERTAIN");
}
