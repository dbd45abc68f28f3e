// Checks the overview's banner against every rule in deploy/alerts.yaml.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { healthReasons } from "../static/console/health.js";

const day = 86_400_000;
const rules = readFileSync(new URL("../../../../deploy/alerts.yaml", import.meta.url), "utf8");
const severities = new Map([...rules.matchAll(/- alert: Kvonce(\w+).*?severity: (\w+)/gs)].map((match) => match.slice(1)));

const node = (changes) => (cluster) => Object.assign(cluster.nodes[1], changes);
const warning = (name) => node({ warnings: [{ name, message: name }] });
const messages = (changes) => (cluster) => Object.assign(cluster.messages, changes);

/** Each function puts a healthy cluster into the state in which the alert fires. */
const states = {
  NoLeader: (cluster) => (cluster.leader = ""),
  ClusterDiskFull: warning("cluster_disk_full"),
  FilesLost: warning("files_lost"),
  NoReadyNode: (cluster) => cluster.nodes.forEach((n) => (n.ready = false)),
  DigestAlarm: node({ digest_alarm: true }),
  SplitCluster: node({ conflicting_cluster: "n9 leads another" }),
  InboxFull: (cluster) => (cluster.quotas[0].used = 10),
  NodeDown: node({ answers: false }),
  NodeNotReady: node({ ready: false }),
  LeaderChanges: (_, trends) => (trends.leaderChanges = 6),
  NodeBehind: node({ applied_index: 99 }),
  NonVoterBehind: node({ voter: false, applied_index: 99 }),
  NearLimit: warning("inbox_records"),
  RateExceedsQuota: warning("inbox_records_projected"),
  DiskSpaceLow: warning("disk_space"),
  InodesLow: warning("disk_inodes"),
  DiskSlow: warning("disk_slow"),
  MemoryHigh: warning("memory"),
  ConnectionsHigh: warning("client_connections"),
  UncertainMessages: messages({ uncertain: 1 }),
  MessagesStuck: (cluster) => cluster.backlogs[0].longest_pending_ms++,
  ConsumersPaused: warning("consumers_paused"),
  DeadLetters: messages({ dead_letters_waiting: 122 }),
  BackupOld: (cluster) => cluster.nodes.forEach((n) => (n.last_backup_unix_ms -= 2 * day)),
  BackupBehind: (cluster) => cluster.nodes[0].continuous_backup.lag_ms++,
  BackupBroken: warning("backup_broken"),
  BackupEnded: warning("backup_ended"),
  BackupSettingsDiffer: warning("backup_settings"),
  BackupRekeying: warning("backup_rekeying"),
  BackupNoBase: warning("backup_no_base"),
  BackupBaseOld: warning("backup_base_overdue"),
  BackupStoreFailing: warning("backup_store"),
  AuditLogFailing: warning("audit_log"),
  LogLinesDropped: warning("log_output"),
  ClockMarkAlarm: warning("clock_mark"),
  ClockAlarm: node({ clock_alarm: true }),
  CertificateEnds: warning("certificate"),
  CertificateUrgent: warning("certificate_urgent"),
  CertificateFiles: warning("certificate_files"),
  EarlierCluster: warning("earlier_cluster"),
  FullSoon: warning("inbox_entities_full_soon"),
  Filling: warning("disk_filling"),
  PlainText: node({ plain_text_exposed: true }),
  OpenToAll: node({ open_to_all: true }),
};

/** These need metrics that /v1/cluster lacks. MemberUnreachable is NodeDown after 10 minutes. */
const onlyInPrometheus = [
  "NoTargets", "MemberUnreachable", "SnapshotFails", "Busy", "ArchivePinned", "MessagesAlmostForgotten",
  "DigestComparisonStale", "ConsumerFailing", "QuotaFull", "ClientQuotaFull",
];

/** The level of a cluster that is just short of every threshold, after a change. */
function levelAfter(change) {
  const cluster = {
    leader: "n1", loaded: true, messages: { uncertain: 0, dead_letters_waiting: 0 },
    backlogs: [{ consumer: "payments", longest_pending_ms: 1_800_000 }], quotas: [{ name: "inbox_records", used: 7, limit: 10 }],
    nodes: ["n1", "n2"].map((id) => ({
      id, answers: true, ready: true, warnings: [], applied_index: 100, certificate_expiry_unix_ms: Date.now() + 15 * day,
      last_backup_unix_ms: Date.now() - day, backup_every_ms: day,
      continuous_backup: { state: "current", lag_ms: id === "n1" ? 59_999 : day },
    })),
  };
  const trends = { leaderChanges: 5, indexMinuteAgo: 100 };
  change(cluster, trends);
  return healthReasons(cluster, trends)[0]?.level ?? "ok";
}

test("the banner has the severity of each alert that it has data for", () => {
  assert.deepEqual([...Object.keys(states), ...onlyInPrometheus].sort(), [...severities.keys()].sort());
  assert.equal(levelAfter(() => undefined), "ok");
  const levels = (levelOf) => Object.keys(states).map((alert) => `${alert}: ${levelOf(alert)}`);
  assert.deepEqual(levels((alert) => levelAfter(states[alert])), levels((alert) => severities.get(alert)));
});
