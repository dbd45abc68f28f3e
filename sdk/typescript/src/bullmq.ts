// Connects a consumer to the jobs of a BullMQ queue.

import { once } from "node:events";
import process from "node:process";
import { setTimeout } from "node:timers/promises";

import type { Consumer } from "./consumer/consumer.js";
import type { Throttle } from "./consumer/log.js";
import { BrokerMessage, CODE_HEADER, CONSUMER_HEADER, decide, type Decision, describe } from "./consumer/message.js";
import { type Labels, REASON_HEADER } from "./consumer/message.js";
import { type Letter, Replay, type ReplayOptions, type ReplayReport } from "./consumer/replay.js";

const ERROR_DELAY_MS = 5000;
const DRAIN_MS = 20_000;
const STALLED = "job stalled more than allowable limit";

/** BullMQ's `Job`. */
export interface BullJob {
  id?: string | undefined;
  data: unknown;
  opts: { removeOnFail?: unknown };
  timestamp: number;
  /** BullMQ 4 lacks it. */
  attemptsStarted?: number;
  failedReason?: string | undefined;
  moveToDelayed(timestamp: number, token?: string): Promise<void>;
  remove(options: { removeChildren: boolean }): Promise<void>;
}

/** BullMQ's `Queue`. */
export interface BullQueue {
  getJobs(type: "failed", start: number, end: number, ascending: boolean): Promise<BullJob[]>;
}

/** Returns a processor for BullMQ's `Worker`. A job's result is the status of its decision. */
export function processor<C>(consumer: Consumer<C>): (job: BullJob, token?: string) => Promise<Decision["status"]> {
  const blocked = (error: unknown): Decision => {
    consumer.log.write("error", `a job is blocked: ${describe(error)}`);
    return decide(consumer.name, "waiting", error, "", ERROR_DELAY_MS);
  };
  return async (job, token) => {
    job.opts.removeOnFail = false; // The failed set holds the only copy of a dead job.
    const decision = await consumer.attempt(toMessage(job)).catch(blocked);
    if (decision.needsDeadLetter) throw bullError("UnrecoverableError", toFailedReason(decision.headers));
    if (!decision.retry) return decision.status;
    // Other processes may have made the earlier attempts.
    const delayMs = Math.max(decision.delayMs, consumer.delayMs(decision, (job.attemptsStarted ?? 1) - 1));
    // A job that cannot be delayed must not fail. It returns as a stalled job.
    await job.moveToDelayed(Date.now() + delayMs, token).catch(blocked);
    throw bullError("DelayedError", "the job waits for a retry");
  };
}

/** Closes the worker at SIGTERM or SIGINT. Waits at most 20 s, because `close` hangs without Redis. */
export async function closeOnSignal(worker: { close(): Promise<void> }): Promise<void> {
  const done = new AbortController();
  const options = { signal: done.signal };
  try {
    await Promise.race([once(process, "SIGTERM", options), once(process, "SIGINT", options)]);
    await Promise.race([worker.close(), setTimeout(DRAIN_MS, undefined, options)]);
  } finally {
    done.abort();
  }
}

/** Runs the queue's failed jobs through the handler in this process, as `Consumer.replay` does. */
export async function replay<C>(
  consumer: Consumer<C>,
  queue: BullQueue,
  options: ReplayOptions = {},
): Promise<ReplayReport> {
  return new Replay(consumer, options).run(letters(queue, consumer.log));
}

async function* letters(queue: BullQueue, log: Throttle): AsyncGenerator<Letter> {
  for (const job of await queue.getJobs("failed", 0, -1, true)) {
    const labels = toLabels(job.failedReason ?? "");
    // Any other failure may have been a conflict, whose key is older than its job.
    const times = CONSUMER_HEADER in labels || job.failedReason === STALLED ? [job.timestamp] : [];
    const settle = (remove: boolean) => (remove ? removeJob(job, log) : undefined);
    yield { message: toMessage(job), variant: undefined, labels, times, isForeign: false, settle };
  }
}

/** BullMQ refuses to remove some jobs, such as a scheduler's last. They must not block the rest. */
async function removeJob(job: BullJob, log: Throttle): Promise<void> {
  await job.remove({ removeChildren: false }).catch((error: unknown) => {
    log.write("warn", `the job ${JSON.stringify(job.id)} is applied, but stays in the failed set: ${describe(error)}`);
  });
}

/** Stored fingerprints depend on these bytes. */
function toMessage(job: BullJob): BrokerMessage {
  return new BrokerMessage({ body: JSON.stringify(job.data), id: job.id });
}

/** A job has no headers, so the other labels follow the reason, one on each line. */
function toFailedReason({ [REASON_HEADER]: reason, ...others }: Labels): string {
  return [reason, ...Object.entries(others).map((label) => label.join(": "))].join("\n");
}

function toLabels(failedReason: string): Labels {
  const [reason = "", ...lines] = failedReason.split("\n");
  const labels: Labels = { [REASON_HEADER]: reason };
  for (const name of [CONSUMER_HEADER, CODE_HEADER]) {
    const line = lines.find((each) => each.startsWith(`${name}: `));
    if (line) labels[name] = line.slice(name.length + 2);
  }
  return labels;
}

/** BullMQ recognizes its errors by name, so this package need not depend on it. */
function bullError(name: string, message: string): Error {
  return Object.assign(new Error(message), { name });
}
