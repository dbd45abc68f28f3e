// Sends one request for each of many items, and accounts for every item.

import { ApiError } from "./api.js";

/** Few enough that other writes are not delayed, and that a cancellation is prompt. */
const concurrency = 8;
/** A report names this many items per reason. */
export const maxExamples = 20;
/** These statuses concern one item. After any other, the remaining requests would fail too. */
const itemStatuses = [400, 404, 409, 412];

/**
 * @template T
 * @typedef {object} Report
 * @property {number} applied
 * @property {Map<string, {count: number, examples: T[]}>} skipped By reason. They are unchanged.
 * @property {T[]} unknown Their requests may have taken effect.
 * @property {number} remaining Not sent, because of a cancellation or failure.
 * @property {string} failure The error that ended the run, if any.
 */

/** @type {Partial<Record<string, string>>} */
const reasons = { VERSION_CHANGED: "changed after the list was read", NOT_FOUND: "no longer there" };

/**
 * Never repeats a request.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => Promise<unknown>} send
 * @param {Job} job
 * @returns {Promise<Report<T>>}
 */
export async function sendAll(items, send, job) {
  /** @type {Report<T>} */
  const report = { applied: 0, skipped: new Map(), unknown: [], remaining: items.length, failure: "" };
  const queue = items.values();
  let finished = 0;
  async function work() {
    for (const item of queue) {
      if (job.cancelled() || report.failure) return;
      report.remaining--;
      try {
        await send(item);
        report.applied++;
      } catch (error) {
        recordFailure(report, item, error);
      }
      job.progress(++finished);
    }
  }
  await Promise.all(Array.from({ length: concurrency }, work));
  return report;
}

/**
 * @template T
 * @param {Report<T>} report
 * @param {T} item
 * @param {unknown} error
 */
function recordFailure(report, item, error) {
  const detail = error instanceof Error ? error.message : String(error);
  if (!(error instanceof ApiError) || error.outcome === "unknown") {
    report.unknown.push(item);
    report.failure ||= detail;
    return;
  }
  if (!itemStatuses.includes(error.status)) report.failure ||= detail;
  const reason = reasons[error.code ?? ""] ?? detail;
  const entry = report.skipped.get(reason) ?? { count: 0, examples: [] };
  if (entry.count++ < maxExamples) entry.examples.push(item);
  report.skipped.set(reason, entry);
}
