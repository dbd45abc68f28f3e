// The overview: health, traffic, nodes and quotas.

import { bytesOf } from "./bytes.js";
import { chart } from "./chart.js";
import { readCluster, traffic, trends } from "./cluster.js";
import { h } from "./dom.js";
import { ago, compact, count, duration, latency, none, plural, size } from "./format.js";
import { backups, continuousBackup, healthReasons } from "./health.js";
import { letterReasons } from "./message.js";
import { badge, banner, hint, labelled, link, messageLink, name, preview, section, table } from "./widgets.js";

/** @type {View} */
export const overview = {
  section: "overview",
  title: () => "Overview",
  async load() {
    const cluster = await readCluster();
    return [health(cluster), totals(cluster), charts(), attention(cluster),
      cluster.nodes.length > 0 && nodes(cluster), cluster.loaded && quotas(cluster)];
  },
};

/** @type {(cluster: Cluster) => HTMLElement} */
function health(cluster) {
  const reasons = healthReasons(cluster, trends());
  const level = reasons[0]?.level ?? "ok";
  const leader = ` ${cluster.leader} is the leader of ${plural(cluster.nodes.length, "node")}.`;
  return banner(level,
    h("p", { role: "status" }, h("strong", {}, { ok: "Healthy.", warning: "Needs attention.", critical: "Critical." }[level]),
      cluster.leader && leader),
    reasons.length > 0 && h("ul", {}, ...reasons.map((reason) => h("li", {}, reason.text))));
}

const backupProblems = new Map(Object.entries({
  starting: "No base yet", rekeying: "Changing keys", unknown: "Unknown", broken: "Broken", conflict: "Conflict",
}));

/** @type {(backup: ContinuousBackup) => string} */
const backupLag = ({ state, lag_ms: lag }) =>
  backupProblems.get(state) ?? (lag < 1000 ? "Up to date" : `${duration(lag)} behind`);

/** @type {(cluster: Cluster) => [string, Child]} */
function backupTile(cluster) {
  const continuous = continuousBackup(cluster);
  if (continuous) return ["Continuous backup", backupLag(continuous)];
  const { ageMs, everyMs } = backups(cluster);
  const noBackup = everyMs ? "None yet" : "Not scheduled";
  return ["Last backup", ageMs === undefined ? (cluster.loaded ? noBackup : none) : ago(ageMs)];
}

/** @type {(cluster: Cluster) => HTMLElement} */
function totals(cluster) {
  const now = traffic().at(-1);
  /** @type {(view: string, n: number) => Child} */
  const total = (view, n) => (cluster.loaded ? link(view, {}, count(n)) : none);
  return labelled("tiles", [
    ["Writes/s", now?.rate === undefined ? none : count(now.rate)],
    ["p50 latency", now?.p50 === undefined ? none : latency(now.p50)],
    ["p99 latency", now?.p99 === undefined ? none : latency(now.p99)],
    ["Duplicates suppressed", count(cluster.duplicates)],
    backupTile(cluster),
    ["Uncertain messages", total("inbox", cluster.messages.uncertain)],
    ["Dead letters", total("inbox", cluster.messages.dead_letters)],
    ["Keys", total("keys", cluster.keys)],
    ["Clients", total("clients", cluster.clients)],
    ["Leader changes", count(cluster.leader_changes)],
  ]);
}

/** @type {() => HTMLElement} */
function charts() {
  const points = traffic();
  return h("div", { class: "charts" },
    chart("Writes per second", points, ["rate"], compact), chart("Write latency", points, ["p50", "p99"], latency));
}

/** The API reports a dead letter's error or, if it has none, its reason. An uncertain message has neither. */
const reasons = new Map(Object.entries({ ...letterReasons, "": "Its side effect may have occurred" }));

/** @type {(cluster: Cluster) => HTMLElement} */
function attention({ waiting, messages }) {
  // The element stays when it is empty, so that a refresh does not move the focus in later sections.
  return h("div", {}, waiting.length > 0 && section("Messages that need attention",
    table(waiting, {
      Message: (m) => messageLink(bytesOf(m, "consumer"), bytesOf(m, "key")),
      Consumer: (m) => link("consumer", { consumer: bytesOf(m, "consumer") }, name(bytesOf(m, "consumer"))),
      State: (m) => (m.reason ? badge("critical", "dead letter") : badge("warning", "uncertain")),
      Reason: (m) => preview(reasons.get(m.reason) ?? m.reason),
    }),
    messages.uncertain + messages.dead_letters_waiting > waiting.length && hint("The ", link("inbox", {}, "inbox"), " lists all of them.")));
}

/** @type {(node: Member) => Child} */
function role(node) {
  if (!node.answers) return trends().starting ? badge("warning", "unknown") : badge("critical", "unreachable");
  const text = node.voter === false ? `${node.role} (non-voter)` : node.role;
  return node.ready ? badge("ok", text) : badge("warning", `${text}, not ready`);
}

/** @type {(node: Member) => string} */
function certificate({ certificate_expiry_unix_ms: expiry }) {
  if (!expiry) return none;
  return expiry > Date.now() ? `in ${duration(expiry - Date.now())}` : "expired";
}

/** @type {(cluster: Cluster) => HTMLElement} */
const nodes = (cluster) => section("Nodes", table(cluster.nodes, {
  Node: (n) => n.id,
  Role: role,
  "Replication lag (entries)": (n) => (n.answers && cluster.leader ? count(n.behind) : none),
  Version: (n) => preview(n.version),
  Archive: ({ storage }) => (storage.archive_disk_bytes ? size(storage.archive_disk_bytes) : none),
  "Free disk": ({ storage }) => (storage.disk_total_bytes ? size(storage.disk_free_bytes) : none),
  "Certificate expires": certificate,
}));

/** @type {(quota: Quota, value: number) => string} */
const amount = (quota, value) => (quota.name.endsWith("_bytes") ? size(value) : count(value));

/** @type {(cluster: Cluster) => HTMLElement} */
const quotas = (cluster) => section("Quotas", table(cluster.quotas.filter((q) => q.limit > 0), {
  Setting: (q) => h("span", {}, h("code", {}, q.name), bytesOf(q, "consumer") && " of ", name(bytesOf(q, "consumer"))),
  Use: (q) => h("span", { class: "meter" },
    h("meter", { max: q.limit, high: 0.8 * q.limit, optimum: 0, value: q.used, "aria-label": q.name }),
    `${Math.floor((100 * q.used) / q.limit)}%`),
  Used: (q) => amount(q, q.used),
  Limit: (q) => amount(q, q.limit),
}));
