// Connects a consumer to the jobs of a BullMQ queue.

import { once } from "node:events";
import process from "node:process";
import { setTimeout } from "node:timers/promises";

import type { Consumer } from "./consumer/consumer.js";
import type { Throttle } from "./consumer/log.js";
import { BrokerMessage, CODE_HEADER, CONSUMER_HEADER, decide, type Decision, describe } from "./consumer/message.js";
import { type Labels, REASON_HEADER } from "./consumer/message.js";
import { type Letter, Replay, type ReplayOptions, type ReplayReport } from "./consumer/replay.js";
import { invalid } from "./core/errors.js";
import { checkFields, checkString, optional, typeName } from "./core/validate.js";

const ERROR_DELAY_MS = 5000;
const UNSAFE_FAILURE_DELAY_MS = 60_000;
const DRAIN_MS = 20_000;
const STALLED = "job stalled more than allowable limit";

/** BullMQ's `Job`. */
export interface BullJob {
  id?: string | undefined;
  name?: string;
  data: unknown;
  opts: { removeOnFail?: unknown };
  timestamp: number;
  /** BullMQ 4 lacks it. */
  attemptsStarted?: number;
  failedReason?: string | undefined;
  progress?: unknown;
  updateProgress?(progress: number | object): Promise<void>;
  moveToDelayed(timestamp: number, token?: string): Promise<void>;
  remove(options: { removeChildren: boolean }): Promise<void>;
}

/** BullMQ's `Queue`. */
export interface BullQueue {
  getJobs(type: "failed", start: number, end: number, ascending: boolean): Promise<BullJob[]>;
}

export interface BullReplayOptions extends ReplayOptions {
  /** Replays only the jobs with this name. The report does not count the others. */
  name?: string | undefined;
}

/** The mark of a delayed dead job. A sandbox can store it only as the job's progress. */
interface DeadProgress {
  kvonceFailedReason: string;
}

type Processor = (job: BullJob, token?: string) => Promise<Decision["status"]>;

// eslint-disable-next-line @typescript-eslint/no-explicit-any -- each consumer's handler can have another context
type ConsumersByName = Readonly<Record<string, Consumer<any>>>;

/**
 * Returns a processor for BullMQ's `Worker`. A job's result is the status of its decision.
 *
 * Pass an object from job name to consumer, such as `{ debit: debits, refund: refunds }`. A job
 * with another name fails, and stays in the failed set. A single consumer receives every job, so
 * it takes jobs with different names and the same key for duplicates.
 *
 * In a sandbox, a job fails only if it has `removeOnFail: false`. Any other dead job stays delayed.
 */
export function processor<C>(consumers: Consumer<C> | ConsumersByName): Processor {
  if (isConsumer<C>(consumers)) return processorOf(consumers);
  checkConsumers(consumers);
  const entries = Object.entries(consumers);
  const [{ log }] = Object.values(consumers) as [Consumer<unknown>];
  const processors = new Map(entries.map(([name, consumer]) => [name, processorOf(consumer)]));
  return async (job, token) => {
    const name = job.name ?? "";
    const processJob = processors.get(name);
    if (processJob) return processJob(job, token);
    keepIfFailed(job);
    return fail(job, token, new Error(`no consumer for the job name ${name}`), log);
  };
}

/** `instanceof` would reject a consumer from the package's other build. */
function isConsumer<C>(value: unknown): value is Consumer<C> {
  const { attempt } = Object(value) as Record<string, unknown>;
  return typeof attempt === "function";
}

function checkConsumers(consumers: ConsumersByName): void {
  if (typeName(consumers) !== "object" || Object.keys(consumers).length === 0) {
    throw invalid("processor needs a consumer, or an object from job name to consumer, such as { debit: consumer }");
  }
  const jobNames = new Map<string, string>(); // by the name of their consumer
  for (const [jobName, consumer] of Object.entries(consumers)) {
    if (!isConsumer(consumer)) {
      throw invalid(`the value for the job name "${jobName}" must be a consumer, not ${typeName(consumer)}`);
    }
    const other = jobNames.get(consumer.name);
    if (other !== undefined) {
      throw invalid(
        `the job names "${other}" and "${jobName}" share the consumer name "${consumer.name}", so their jobs ` +
          "could count as duplicates of each other; give each a consumer with its own name, but if this " +
          "one has already served both, keep its keys with processor(consumer)",
      );
    }
    jobNames.set(consumer.name, jobName);
  }
}

function processorOf<C>(consumer: Consumer<C>): Processor {
  const blocked = (error: unknown): Decision => {
    logBlocked(consumer.log, error);
    return decide(consumer.name, "waiting", error, "", ERROR_DELAY_MS);
  };
  return async (job, token) => {
    keepIfFailed(job);
    // Another attempt could repeat the message's effect, because its key may have expired.
    if (isDeadProgress(job.progress)) return failAsDead(job, token, job.progress.kvonceFailedReason, consumer.log);
    const decision = await consumer.attempt(toMessage(job)).catch(blocked);
    if (decision.needsDeadLetter) return failAsDead(job, token, toFailedReason(decision.headers), consumer.log);
    if (!decision.retry) return decision.status;
    // Other processes may have made the earlier attempts.
    const delayMs = Math.max(decision.delayMs, consumer.delayMs(decision, (job.attemptsStarted ?? 1) - 1));
    return delay(job, token, delayMs, consumer.log);
  };
}

async function delay(job: BullJob, token: string | undefined, delayMs: number, log: Throttle): Promise<never> {
  // A job that cannot be delayed must not fail. It returns as a stalled job.
  await job.moveToDelayed(Date.now() + delayMs, token).catch((error: unknown) => {
    logBlocked(log, error);
  });
  throw bullError("DelayedError", "the job waits for a retry");
}

/** The failed set holds the only copy of a dead job. */
function keepIfFailed(job: BullJob): void {
  if (!isSandboxed(job)) job.opts.removeOnFail = false;
}

function canFailSafely(job: BullJob): boolean {
  return job.opts.removeOnFail === false;
}

function isDeadProgress(progress: unknown): progress is DeadProgress {
  const { kvonceFailedReason } = Object(progress) as Record<string, unknown>;
  return typeof kvonceFailedReason === "string";
}

/** Marks a job that must stay delayed. A failed job has no mark, so that an operator can retry it. */
async function failAsDead(job: BullJob, token: string | undefined, reason: string, log: Throttle): Promise<never> {
  const isMarked = isDeadProgress(job.progress);
  if (!canFailSafely(job) && !isMarked) await job.updateProgress?.({ kvonceFailedReason: reason });
  if (canFailSafely(job) && isMarked) await job.updateProgress?.(0);
  return fail(job, token, bullError("UnrecoverableError", reason), log);
}

/** Fails the job, unless BullMQ could then delete it. */
function fail(job: BullJob, token: string | undefined, error: Error, log: Throttle): Promise<never> {
  if (canFailSafely(job)) return Promise.reject(error);
  const text =
    `the job ${JSON.stringify(job.id)} stays delayed instead of failing, because a sandboxed processor cannot keep ` +
    "BullMQ from deleting it; run the processor in the worker's process, or add jobs with removeOnFail: false";
  log.write("error", `${text}: ${describe(error)}`);
  return delay(job, token, UNSAFE_FAILURE_DELAY_MS, log);
}

/** A sandbox gets a copy of the job with only some methods. It cannot see the worker's options. */
function isSandboxed(job: object): boolean {
  return "updateProgress" in job && !("remove" in job);
}

function logBlocked(log: Throttle, error: unknown): void {
  log.write("error", `a job is blocked: ${describe(error)}`);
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
  options: BullReplayOptions = {},
): Promise<ReplayReport> {
  checkFields("options", options, ["name", "readmit", "unlabeled"]);
  const { name, ...replayOptions } = options;
  optional("name", name, checkString);
  return new Replay(consumer, replayOptions).run(letters(queue, name, consumer.log));
}

async function* letters(queue: BullQueue, name: string | undefined, log: Throttle): AsyncGenerator<Letter> {
  for (const job of await queue.getJobs("failed", 0, -1, true)) {
    if (name !== undefined && job.name !== name) continue;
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
