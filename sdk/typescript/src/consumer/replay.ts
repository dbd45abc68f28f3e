// Runs dead letters through a consumer's handler.

import { setTimeout } from "node:timers/promises";

import { HandlerError, invalid, KvonceError, RetryLater } from "../core/errors.js";
import { checkFields } from "../core/validate.js";
import type { Job } from "./job.js";
import type { Throttle } from "./log.js";
import { CODE_HEADER, CONSUMER_HEADER, describe, headerValue, REASON_HEADER } from "./message.js";
import type { BrokerMessage, Decision, Labels } from "./message.js";

const MAX_CLOCK_SKEW_MS = 300_000;
const MAX_UNKNOWN_OUTCOMES = 5;
const PROGRESS_MS = 5000;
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

export interface Letter {
  /** The original message. */
  message: BrokerMessage;
  /** If the letter does not record its origin, the message with another one. */
  variant: BrokerMessage | undefined;
  /** The headers that were added to the letter. */
  labels: Labels;
  /** When the message was published or dead-lettered, or NaN. */
  times: number[];
  /** Whether it comes from another topic or queue. */
  isForeign: boolean;
  /** Removes the letter, or leaves it for another replay. */
  settle(remove: boolean): Promise<void> | void;
}

/** The part of `Consumer` that a replay uses. */
interface ReplayConsumer {
  readonly name: string;
  readonly log: Throttle;
  identify(message: BrokerMessage): Promise<Job>;
  canReplay(job: Job, ageMs: number): Promise<boolean>;
  readmitJob(job: Job): Promise<void>;
  attemptQuietly(message: BrokerMessage): Promise<Decision>;
  mayHaveSent?(error: unknown): boolean;
}

type Skip = [reason: string, detail: string];

export class Replay {
  readonly #report: ReplayReport = { applied: 0, duplicates: 0, skipped: {} };
  /** The attempts in a row that may have had a side effect. */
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
      if (performance.now() < reportAt) continue;
      reportAt = performance.now() + PROGRESS_MS;
      this.consumer.log.write("info", `replaying dead letters: ${JSON.stringify(this.#report)}`);
    }
    return this.#report;
  }

  async #replay(letter: Letter): Promise<void> {
    const job = await this.#screen(letter);
    const skip = Array.isArray(job) ? job : await this.#attempt(job);
    if (skip) {
      const [reason, detail] = skip;
      this.#report.skipped[reason] = (this.#report.skipped[reason] ?? 0) + 1;
      this.consumer.log.write("warn", `leaving a dead letter as ${reason}: ${detail}`);
    }
    await letter.settle(!skip);
    if (this.#unknownOutcomes < MAX_UNKNOWN_OUTCOMES) return;
    // An outage would make every message uncertain.
    const text =
      `${this.#unknownOutcomes} messages in a row failed and may have been sent; ` +
      `check the downstream system, and replay again (${JSON.stringify(this.#report)})`;
    throw new HandlerError(text, { code: "HANDLER_FAILED", outcome: "unknown" });
  }

  async #screen(letter: Letter): Promise<Job | Skip> {
    const owner = letter.labels[CONSUMER_HEADER];
    if (letter.isForeign || (owner !== undefined && owner !== headerValue(this.consumer.name))) {
      return ["other_consumer", `it comes from another consumer or source (${JSON.stringify(owner ?? null)})`];
    }
    if (owner === undefined && !this.options.unlabeled) {
      return ["unlabeled", "if it belongs to this consumer, replay with the option unlabeled"];
    }
    let job: Job;
    try {
      job = await this.#identify(letter);
    } catch (error) {
      if (error instanceof KvonceError) return ["invalid", error.message];
      if (error instanceof RetryLater) return ["invalid", `cannot identify the message yet: ${describe(error)}`];
      throw error;
    }
    if (await this.consumer.canReplay(job, keyAge(letter))) return job;
    const risk = "may have expired so that the message could be applied twice";
    return ["too_old", `the key ${JSON.stringify(job.label)} was discarded, or ${risk}`];
  }

  async #identify({ message, variant }: Letter): Promise<Job> {
    const job = await this.consumer.identify(message);
    const other = variant ? await this.consumer.identify(variant) : job;
    if (job.key.equals(other.key) && job.fingerprint.join() === other.fingerprint.join()) return job;
    throw invalid("its key depends on the message's origin, which the dead letter does not record");
  }

  async #attempt(job: Job): Promise<Skip | undefined> {
    if (this.options.readmit) await this.consumer.readmitJob(job);
    for (;;) {
      const decision = await this.consumer.attemptQuietly(job.message);
      if (decision.status !== "waiting" || isStopped(decision)) return this.#count(decision);
      if (decision.code === "INBOX_FULL") throw decision.error; // The consumer is paused, or out of quota.
      await setTimeout(decision.delayMs);
    }
  }

  #count(decision: Decision): Skip | undefined {
    const { status, code, error, key } = decision;
    if (status === "applied") this.#unknownOutcomes = 0;
    if (status === "applied" || status === "duplicate") {
      this.#report[status === "applied" ? "applied" : "duplicates"]++;
      return undefined;
    }
    if (status === "failed" && this.consumer.mayHaveSent?.(error)) this.#unknownOutcomes++;
    const reason = status === "failed" ? status : isStopped(decision) ? "stopped" : (SKIPPED_AS[code] ?? "invalid");
    const remedy = code === "DEAD" && !this.options.readmit ? "; to run it again, replay with the option readmit" : "";
    return [reason, `message ${JSON.stringify(key)}: ${describe(error)}${remedy}`];
  }
}

/** Returns how long ago the key may have been used. If it already had a record, that is unknown. */
function keyAge({ labels, times }: Letter): number {
  const reason = labels[REASON_HEADER] ?? "";
  if (CONSUMER_HEADER in labels && !reason) return Infinity;
  // Workers of earlier releases write the code only in the reason, as "operation: CODE text".
  const codes = [labels[CODE_HEADER], /: ([^ :]*)/.exec(reason)?.[1]];
  if (codes.some((code) => code === "CONFLICT" || code === "DEAD" || code === "UNCERTAIN")) return Infinity;
  const plausible = times.filter((time) => time > 0 && time < Date.now() + MAX_CLOCK_SKEW_MS);
  return plausible.length > 0 ? Date.now() - Math.min(...plausible) : Infinity;
}

function isStopped({ error }: Decision): boolean {
  return error instanceof KvonceError && error.stopped;
}
