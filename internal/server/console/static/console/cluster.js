// Reads the cluster's status, and derives throughput, latency and trends from successive readings.

import { get } from "./api.js";

/** @typedef {{time: number, epoch: string, writes: Histogram, count: number, index: number, leaderChanges: number}} Reading */
/** @typedef {{time: number, rate: number | undefined, p50: number | undefined, p99: number | undefined}} Traffic */

export const historyMs = 300_000;
/** Readings that are further apart leave a gap in the charts. */
const maxIntervalMs = 10_000;
/** How long a node may take to find its peers, before their silence counts as a fault. */
const startTimeoutMs = 10_000;

/** @type {Cluster | undefined} */
let last;
/** @type {Reading[]} */
let readings = [];
/**
 * When this tab first saw that its node is starting.
 * @type {number | undefined}
 */
let startingSince;

/** @type {() => Cluster | undefined} */
export const lastCluster = () => last;

/** @returns {Promise<Cluster>} */
export async function readCluster() {
  const cluster = /** @type {Cluster} */ (await get("cluster"));
  const time = performance.now();
  // There are no counters without a leader.
  const epoch = cluster.writes.at_most.length ? `${cluster.leader} ${cluster.term}` : "";
  const index = Math.max(0, ...cluster.nodes.map((node) => node.applied_index));
  readings = [...readings.filter((r) => r.time > time - historyMs),
    { time, epoch, writes: cluster.writes, count: cluster.write_count, index, leaderChanges: cluster.leader_changes }];
  startingSince = awaitsFirstLeader(cluster) ? (startingSince ?? time) : undefined;
  return (last = cluster);
}

/** @type {(cluster: Cluster) => boolean} */
const awaitsFirstLeader = (cluster) => !cluster.leader && (!cluster.loaded || cluster.leader_changes === 0);

/** @returns {Trends} */
export function trends() {
  const [first, now] = [readings[0], readings.at(-1)];
  return {
    leaderChanges: (now?.leaderChanges ?? 0) - (first?.leaderChanges ?? 0),
    indexMinuteAgo: readings.findLast((r) => r.time <= (now?.time ?? 0) - 60_000)?.index ?? 0,
    starting: startingSince !== undefined && (now?.time ?? 0) - startingSince < startTimeoutMs,
  };
}

/** @returns {Traffic[]} One point per reading, oldest first. */
export function traffic() {
  return readings.map((reading, i) => between(readings[i - 1], reading));
}

/**
 * @param {Reading | undefined} before
 * @param {Reading} now
 * @returns {Traffic}
 */
function between(before, now) {
  const { time } = now;
  // Each leader has its own counters.
  if (!now.epoch || before?.epoch !== now.epoch || time - before.time > maxIntervalMs || now.writes.count < before.writes.count) {
    return { time, rate: undefined, p50: undefined, p99: undefined };
  }
  const rate = (1000 * (now.count - before.count)) / (time - before.time);
  return { time, rate, p50: quantile(0.5, before.writes, now.writes), p99: quantile(0.99, before.writes, now.writes) };
}

/**
 * Interpolates within a bucket, as Prometheus does.
 * @param {number} fraction
 * @param {Histogram} before
 * @param {Histogram} now
 * @returns {number | undefined} Milliseconds, or undefined if there were no writes.
 */
function quantile(fraction, before, now) {
  const rank = fraction * (now.count - before.count);
  if (rank === 0) return undefined;
  let lower = { seconds: 0, count: 0 };
  for (const [i, bucket] of now.at_most.entries()) {
    const count = bucket.count - (before.at_most[i]?.count ?? 0);
    if (count >= rank) {
      return 1000 * (lower.seconds + ((bucket.seconds - lower.seconds) * (rank - lower.count)) / (count - lower.count));
    }
    lower = { seconds: bucket.seconds, count };
  }
  return 1000 * lower.seconds;
}
