// Tests the parts of the console that need neither a browser nor a cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { get, pathTo } from "../static/console/api.js";
import { bytesOf, fromText, toLine } from "../static/console/bytes.js";
import { readCluster, traffic, trends } from "../static/console/cluster.js";
import { duration, size } from "../static/console/format.js";
import { continuousBackup, healthReasons } from "../static/console/health.js";
import { href, parseQuery } from "../static/console/route.js";

const day = 86_400_000;

test("every byte survives a URL", () => {
  const key = String.fromCharCode(...Array(256).keys());
  assert.deepEqual(parseQuery(href("key", { key })), { key });
  assert.deepEqual(parseQuery("/v1/kv?start=a+b%2B%00&x=é=%zz"), { start: "a b+\0", x: fromText("é=%zz") });
});

test("names show their invisible and invalid bytes", () => {
  assert.equal(toLine(bytesOf({ key: "olá/日本" }, "key")), "olá/日本");
  assert.equal(toLine(bytesOf({ key_base64: "Yf8A" }, "key")), "a\\xFF\\x00");
  assert.equal(toLine(fromText("\ufeffa\u202eb\r\n")), "\\u{FEFF}a\\u{202E}b\\r\\n");
});

test("a name cannot address another route", () => {
  assert.equal(pathTo("inbox/discard", "a/..", "../?#"), "inbox/discard/a%2F../..%2F%3F%23");
  assert.throws(() => pathTo("inbox/discard", "..", "pause-all"), /use kvclient/);
});

test("durations and sizes", () => {
  assert.deepEqual([-5, 999, 61_000, 3_601_000, 14 * day, day + 7_260_000].map(duration),
    ["0 s", "0 s", "1 min 1 s", "1 h", "14 d", "1 d 2 h"]);
  assert.deepEqual([0, 1023, 1536, 2 ** 33].map(size), ["0 B", "1023 B", "1.5 KiB", "8.0 GiB"]);
});

test("a response without JSON has an unknown outcome", async (t) => {
  t.mock.method(globalThis, "fetch", () => new Response("<h1>Bad Gateway</h1>", { status: 502 }));
  await assert.rejects(get("cluster"), { status: 502, outcome: "unknown" });
});

test("traffic and trends come from successive readings of one leader", async (t) => {
  const read = (time, leader, term, fast, slow) => {
    const writes = { count: fast + slow, at_most: [{ seconds: 0.01, count: fast }, { seconds: 0.02, count: fast + slow }] };
    t.mock.method(performance, "now", () => time);
    const cluster = { leader, term, writes, write_count: writes.count, leader_changes: term, nodes: [{ applied_index: fast }] };
    t.mock.method(globalThis, "fetch", () => Response.json(cluster));
    return readCluster();
  };
  await read(0, "n1", 1, 1000, 1000);
  await read(2000, "n1", 1, 1050, 1050);
  await read(4000, "n1", 1, 1050, 1050);
  await read(6000, "n2", 2, 9000, 9000);
  await read(60_000, "n2", 2, 9999, 9999);
  const points = traffic().map(({ rate, p50, p99 }) => [rate, p50, p99].map((n) => n?.toFixed(1)).join());
  assert.deepEqual(points, [",,", "50.0,10.0,19.8", "0.0,,", ",,", ",,"]);
  assert.deepEqual(trends(), { leaderChanges: 1, indexMinuteAgo: 1000, starting: false });
});

test("throughput counts the messages of a batch", async (t) => {
  const read = (time, count) => {
    const writes = { count, at_most: [{ seconds: 0.01, count }] };
    t.mock.method(performance, "now", () => time);
    t.mock.method(globalThis, "fetch", () => Response.json({ leader: "n3", term: 3, writes, write_count: 1000 * count, nodes: [] }));
    return readCluster();
  };
  await read(100_000, 1);
  await read(102_000, 5);
  assert.equal(traffic().at(-1).rate, 2000);
});

test("health shows a quota's warning once, and does not ask to retry a conflict", () => {
  const nodes = ["n1", "n2"].map((id) => ({
    id, answers: true, ready: true, warnings: [{ name: "inbox_bytes_projected", message: `figure of ${id}` }],
  }));
  const cluster = { leader: "n1", nodes, loaded: true, messages: { dead_letters_waiting: 1 }, backlogs: [], quotas: [{ name: "inbox_bytes" }] };
  const [quota, letters, ...rest] = healthReasons(cluster, {}).map(({ text }) => text);
  assert.deepEqual([quota, rest], ["n1, n2: figure of n1.", []]);
  assert.doesNotMatch(letters, /retr/);
});

test("health does not blame the cluster while its own node starts", async (t) => {
  const nodes = [{ id: "n1", answers: true, ready: false, warnings: [] }, { id: "n2", answers: false }];
  const restarted = {
    leader: "", leader_changes: 0, nodes, loaded: true, messages: {}, backlogs: [], quotas: [], writes: { at_most: [] },
  };
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const reasonsAt = async (time, cluster) => {
    now = time;
    t.mock.method(globalThis, "fetch", async () => Response.json(cluster));
    return healthReasons(await readCluster(), trends()).map(({ level, text }) => `${level}: ${text}`).join("\n");
  };

  const starting = /^warning: This node is starting[^\n]*$/;
  assert.match(await reasonsAt(1_000_000, { ...restarted, nodes: [], loaded: false }), starting);
  assert.match(await reasonsAt(1_002_000, restarted), starting);
  assert.match(await reasonsAt(1_012_000, restarted), /^critical: This node finds no leader.*n2: unreachable/s);
  assert.match(await reasonsAt(1_014_000, { ...restarted, leader_changes: 1 }), /^critical: This node finds no leader/);
  assert.match(await reasonsAt(1_016_000, restarted), starting);
});

test("health names each reason once, critical ones first", () => {
  const node = (id, changes) => ({
    id, answers: true, ready: true, warnings: [], certificate_expiry_unix_ms: Date.now() + 15 * day,
    last_backup_unix_ms: Date.now() - 3 * day, backup_every_ms: day, ...changes,
  });
  const reasons = (nodes, leader = "n1") =>
    healthReasons({ leader, nodes, loaded: true, messages: {}, backlogs: [], quotas: [] }, {})
      .map(({ level, text }) => `${level}: ${text}`);
  const full = { warnings: [{ name: "inbox_records", message: "nearly full" }] };

  assert.deepEqual(reasons([node("n1"), node("n2", { last_backup_unix_ms: Date.now() })]), []);
  assert.match(reasons([], "").join(), /^warning: This node does not know its cluster yet/);
  assert.deepEqual(reasons([
    node("n1", full),
    node("n2", { ...full, digest_alarm: true, clock_alarm: true }),
    node("n3", { answers: false }),
    node("n4", { ready: false, leaderless: "cannot reach n3", conflicting_cluster: "n9 leads another" }),
  ], ""), [
    "critical: This node finds no leader, so it cannot serve reads or writes. An election needs a quorum: start or " +
      "reconnect a majority of the voters.",
    "critical: n2: digest mismatch: the replicas differ, and no majority agrees.",
    "critical: n4: split cluster: n9 leads another.",
    "warning: n1, n2: nearly full.",
    "warning: n2: the clock is skewed.",
    "warning: n3: unreachable.",
    "warning: n4: not ready: cannot reach n3.",
    "warning: A scheduled backup is overdue: the last one was 3 d ago.",
  ]);
});

test("the continuous backup is as current as its best ready node, unless one finds it broken", () => {
  const node = (state, lag, ready = true) => ({ ready, continuous_backup: { state, lag_ms: lag } });
  const view = (...nodes) => Object.values(continuousBackup({ nodes }) ?? {}).join();
  assert.equal(view({ ready: true }), "");
  assert.equal(view(node("current", 9), node("starting", 0), node("current", 5), node("current", 0, false)), "current,5");
  assert.equal(view(node("current", 0), node("broken", 7)), "broken,7");
  assert.equal(view({ ready: true }, node("starting", 0, false)), "starting,0");
});
