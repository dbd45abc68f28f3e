// Judges the cluster's health. The thresholds and levels are those of deploy/alerts.yaml,
// without its delays. Only Prometheus detects slow disks, failing snapshots, overload, a pinned
// archive, late duplicates, failing consumers and stale digest comparisons.

import { bytesOf, toLine } from "./bytes.js";
import { ago, duration, plural } from "./format.js";

/** @typedef {{level: Level, text: string}} Reason */

const stuckMs = 1_800_000;
const maxLeaderChanges = 5;
const maxBackupLagMs = 60_000;
const criticalWarnings = [
  "earlier_cluster", "clock_mark", "cluster_disk_full", "files_lost", "cluster_files_lost",
  "backup_broken", "backup_conflict", "backup_ended",
];

/** @type {(name: string) => boolean} */
const isCritical = (name) => criticalWarnings.includes(name) || /_(full_soon|urgent)$/.test(name);
/** The states of the continuous backup in which its lag is meaningful. */
const laggingStates = ["current", "rekeying", "unknown"];

/** @type {(level: Level, text: string | false) => Reason[]} */
const reason = (level, text) => (text ? [{ level, text }] : []);

/**
 * @param {Cluster} cluster
 * @param {Trends} trends
 * @returns {Reason[]} Empty if the cluster is healthy, and otherwise with the critical ones first.
 */
export function healthReasons(cluster, trends) {
  if (trends.starting) return reason("warning", "This node is starting, so the state of the cluster is not known yet.");
  if (cluster.nodes.length === 0) {
    return reason("warning", "This node does not know its cluster yet. It is loading its data or, if it is new, waits for " +
      "the other initial nodes or for 'kvclient member add'. To see a running cluster, open another node.");
  }
  const backup = backups(cluster);
  const overdue = backup.everyMs > 0 && backup.ageMs !== undefined && backup.ageMs > 2 * backup.everyMs;
  const continuous = continuousBackup(cluster);
  const all = [
    ...reason("critical", !cluster.leader && "This node finds no leader, so it cannot serve reads or writes. An " +
      "election needs a quorum: start or reconnect a majority of the voters."),
    ...reason("warning", !cluster.loaded && "This node has not caught up since it started, so its counts are unknown."),
    ...reason("critical", cluster.leader !== "" && !cluster.nodes.some((node) => node.ready) && "No node is ready."),
    ...reason("critical", continuous !== undefined && laggingStates.includes(continuous.state) &&
      continuous.lag_ms >= maxBackupLagMs &&
      `The continuous backup is ${duration(continuous.lag_ms)} behind.`),
    ...mergeNodeReasons(withSharedQuotaWarnings(cluster), trends),
    ...reason("warning", trends.leaderChanges > maxLeaderChanges && `The leader has changed ${trends.leaderChanges} times within minutes.`),
    ...(cluster.loaded ? inboxReasons(cluster) : []),
    ...reason("warning", overdue && `A scheduled backup is overdue: the last one was ${ago(backup.ageMs ?? 0)}.`),
  ];
  return [...all.filter((r) => r.level === "critical"), ...all.filter((r) => r.level !== "critical")];
}

/**
 * Paused consumers and stopped messages are among the nodes' warnings.
 * @param {Cluster} cluster
 * @returns {Reason[]}
 */
function inboxReasons({ messages, backlogs, quotas }) {
  const { uncertain } = messages;
  const letters = messages.dead_letters_waiting;
  return [
    ...quotas.flatMap(({ name, used, limit }) =>
      reason("critical", name.startsWith("inbox_") && limit > 0 && used >= limit && `The quota ${name} is full, so messages are rejected.`)),
    ...reason("warning", uncertain > 0 && `${plural(uncertain, "uncertain message")} must be resolved by an operator.`),
    ...reason("warning", letters > 0 && `${plural(letters, "dead letter")} must be reviewed. The page of each one offers its remedies.`),
    ...backlogs.flatMap((backlog) => reason("warning", backlog.longest_pending_ms > stuckMs &&
      `A message of ${toLine(bytesOf(backlog, "consumer"))} is stuck: it is unfinished after ${duration(backlog.longest_pending_ms)}.`)),
  ];
}

/**
 * Quotas are cluster-wide, but each node measures slightly different figures. Giving all nodes the
 * first message of each such warning lets them merge.
 * @param {Cluster} cluster
 * @returns {Member[]}
 */
function withSharedQuotaWarnings({ nodes, quotas }) {
  const shared = nodes.flatMap((node) => (node.answers ? node.warnings : []))
    .filter(({ name }) => quotas.some((quota) => name === quota.name || name.startsWith(`${quota.name}_`)));
  return nodes.map((node) => (node.answers
    ? { ...node, warnings: node.warnings.map((own) => shared.find(({ name }) => name === own.name) ?? own) }
    : node));
}

/**
 * Lists each reason once, with the nodes that it applies to.
 * @param {Member[]} nodes
 * @param {Trends} trends
 * @returns {Reason[]}
 */
function mergeNodeReasons(nodes, trends) {
  /** @type {Map<string, {level: Level, ids: string[]}>} */
  const merged = new Map();
  for (const node of nodes) {
    for (const { level, text } of nodeReasons(node, trends)) {
      merged.set(text, { level, ids: [...(merged.get(text)?.ids ?? []), node.id] });
    }
  }
  return [...merged].map(([text, { level, ids }]) => ({ level, text: `${ids.join(", ")}: ${text}.` }));
}

/**
 * @param {Member} node
 * @param {Trends} trends
 * @returns {Reason[]}
 */
function nodeReasons(node, trends) {
  if (!node.answers) return reason("warning", "unreachable");
  return [
    ...reason("critical", node.conflicting_cluster && `split cluster: ${node.conflicting_cluster}`),
    ...reason("critical", node.digest_alarm && "digest mismatch: the replicas differ, and no majority agrees"),
    ...reason("warning", node.clock_alarm && "the clock is skewed"),
    ...reason("warning", !node.ready && `not ready: ${node.leaderless || "starting, catching up or waiting for a leader"}`),
    ...reason("warning", node.applied_index < trends.indexMinuteAgo && "more than a minute behind"),
    ...reason("warning", node.plain_text_exposed && node.certificate_expiry_unix_ms > 0 && "other hosts can still connect without TLS"),
    ...reason("warning", node.open_to_all && "authentication is disabled, so other hosts have full access"),
    ...node.warnings.flatMap((warning) => reason(isCritical(warning.name) ? "critical" : "warning", warning.message)),
  ];
}

/**
 * The leader takes scheduled backups, so the newest one can be on any node.
 * @param {Cluster} cluster
 * @returns {{everyMs: number, ageMs: number | undefined}}
 */
export function backups({ nodes }) {
  const newest = Math.max(0, ...nodes.map((node) => node.last_backup_unix_ms));
  return {
    everyMs: Math.max(0, ...nodes.map((node) => node.backup_every_ms)),
    ageMs: newest ? Date.now() - newest : undefined,
  };
}

/** A node's bad news takes precedence, except that a node that is still starting may just not know. */
const backupStates = ["conflict", "broken", "current", "rekeying", "unknown", "starting"];

/**
 * Picks the view of the continuous backup that describes the cluster. One node that keeps the store
 * up to date is enough, but a node that is not ready may not have seen the latest writes.
 * @param {Cluster} cluster
 * @returns {ContinuousBackup | undefined}
 */
export function continuousBackup({ nodes }) {
  const shipping = nodes.filter((node) => node.continuous_backup);
  const ready = shipping.filter((node) => node.ready);
  return (ready.length > 0 ? ready : shipping).flatMap((node) => node.continuous_backup ?? [])
    .sort((a, b) => backupStates.indexOf(a.state) - backupStates.indexOf(b.state) || a.lag_ms - b.lag_ms)[0];
}
