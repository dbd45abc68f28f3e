// Judges the cluster's health. The thresholds are those of deploy/alerts.yaml.

import { ago, duration, plural } from "./format.js";

/** @typedef {{level: Level, text: string}} Reason */

const certificateWarningMs = 14 * 86_400_000;

/** @type {(level: Level, text: string | false) => Reason[]} */
const reason = (level, text) => (text ? [{ level, text }] : []);

/**
 * @param {Cluster} cluster
 * @returns {Reason[]} Empty if the cluster is healthy, and otherwise with the critical ones first.
 */
export function healthReasons(cluster) {
  if (cluster.nodes.length === 0) {
    return reason("warning", "This node is not a member yet. It waits for the other initial nodes, or for " +
      "'kvclient member add'. To see a running cluster, open one of its members.");
  }
  const uncertain = cluster.loaded ? cluster.messages.uncertain : 0;
  const backup = backups(cluster);
  const overdue = backup.everyMs > 0 && backup.ageMs !== undefined && backup.ageMs > 2 * backup.everyMs;
  const all = [
    ...reason("critical", !cluster.leader && "This node finds no leader, so it cannot serve reads or writes. An " +
      "election needs a quorum: start or reconnect a majority of the voters."),
    ...reason("warning", !cluster.loaded && "This node has not caught up since it started, so its counts are unknown."),
    ...mergeNodeReasons(cluster.nodes),
    ...reason("warning", uncertain > 0 && `${plural(uncertain, "uncertain message")} must be resolved by an operator.`),
    ...reason("warning", overdue && `A scheduled backup is overdue: the last one was ${ago(backup.ageMs ?? 0)}.`),
  ];
  return [...all.filter((r) => r.level === "critical"), ...all.filter((r) => r.level !== "critical")];
}

/**
 * Lists each reason once, with the nodes that it applies to.
 * @param {Member[]} nodes
 * @returns {Reason[]}
 */
function mergeNodeReasons(nodes) {
  /** @type {Map<string, {level: Level, ids: string[]}>} */
  const merged = new Map();
  for (const node of nodes) {
    for (const { level, text } of nodeReasons(node)) {
      merged.set(text, { level, ids: [...(merged.get(text)?.ids ?? []), node.id] });
    }
  }
  return [...merged].map(([text, { level, ids }]) => ({ level, text: `${ids.join(", ")}: ${text}.` }));
}

/**
 * @param {Member} node
 * @returns {Reason[]}
 */
function nodeReasons(node) {
  if (!node.answers) return reason("warning", "unreachable");
  const remaining = node.certificate_expiry_unix_ms ? node.certificate_expiry_unix_ms - Date.now() : Infinity;
  return [
    ...reason("critical", node.conflicting_cluster && `split cluster: ${node.conflicting_cluster}`),
    ...reason("critical", node.digest_alarm && "digest mismatch: the replicas differ, and no majority agrees"),
    ...reason("critical", node.clock_alarm && "the clock is skewed"),
    ...reason("critical", remaining <= 0 && "the certificate has expired"),
    ...reason("warning", remaining > 0 && remaining < certificateWarningMs && `the certificate expires in ${duration(remaining)}`),
    ...reason("warning", !node.ready && `not ready: ${node.leaderless || "starting, catching up or waiting for a leader"}`),
    ...node.warnings.flatMap((warning) => reason(warning.name === "clock_mark" ? "critical" : "warning", warning.message)),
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
