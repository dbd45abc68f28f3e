// Tests grouping, filtering and bulk actions without a browser or a cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ApiError } from "../static/console/api.js";
import { maxExamples, sendAll } from "../static/console/bulk.js";
import { Filter, retriable } from "../static/console/filter.js";
import { when } from "../static/console/format.js";
import { forgetListing, maxCharacters, maxRows, readListing } from "../static/console/listing.js";
import { errorPattern } from "../static/console/pattern.js";
import { parseQuery } from "../static/console/route.js";

const noon = Date.UTC(2026, 0, 31, 12);
const letter = (i, changes) => ({ key: `m${i}`, text: `timeout after ${i} ms`, last_at: new Date(noon + i).toISOString(), ...changes });

/** Serves a number of dead letters in pages, and returns the queries that it receives. */
function serveLetters(t, total, letterAt = letter) {
  const queries = [];
  forgetListing();
  t.mock.method(globalThis, "fetch", (url) => {
    const query = parseQuery(url);
    const start = Number(query.after ?? 0);
    const end = Math.min(start + 1000, total);
    queries.push(query);
    return Response.json({
      dead_letters: Array.from({ length: end - start }, (_, i) => letterAt(start + i)), next: end < total ? `/?after=${end}` : undefined,
    });
  });
  return queries;
}

async function read(query = {}) {
  for (;;) {
    const listing = await readListing(query, [{ consumer: "c", list: "dead_letters" }]);
    if (listing.done) return listing;
  }
}

test("errors that differ only in IDs or numbers have one pattern", () => {
  for (const [pattern, ...texts] of [
    ["dial tcp #: connection refused", "dial tcp 10.0.0.7:5432: connection refused", "dial tcp db-2.local:6432: connection refused"],
    ["no order # (balance #)", "no order 6f1c2b9e-aaaa-4bcd-beef-0123456789ab (balance -5)", "no order welcome (balance 1,200.50)"],
    ["no customer # at #", "no customer cus_NffrFeUfNVaH at 2026-01-31T12:00:00Z", "no customer ann@example.com at 12:00"],
    ["订单#不存在", "订单17不存在", "订单deadbeef不存在"],
    ["column user_registration is missing", "column user_registration is missing\n"],
  ]) {
    assert.deepEqual(texts.map((text) => errorPattern(text, "welcome")), texts.map(() => pattern));
  }
});

test("a time is in UTC, or is marked as a lower bound", () => {
  assert.deepEqual([when(noon + 999, 1000), when(undefined, 61_000)], ["2026-01-31 12:00:00 UTC", "at least 1 min 1 s ago"]);
});

test("a listing groups and sorts across pages, and is then reused", async (t) => {
  const queries = serveLetters(t, 2500, (i) => letter(2500 - i, i % 5 ? {} : { text: "no such mailbox" }));
  const listing = await read({ find: "m", error: "o" });
  assert.deepEqual(queries.at(-1), { key_prefix: "m", error: "o", after: "2000" });
  assert.deepEqual([...listing.groups.values()].map((g) => [g.pattern, g.count, g.oldest.key, g.newest.key]),
    [["no such mailbox", 500, "m5", "m2500"], ["timeout after # ms", 2000, "m1", "m2499"]]);
  assert.deepEqual(listing.rows.map((row) => row.at - noon), Array.from({ length: 2500 }, (_, i) => i + 1));
  assert.equal(await read({ find: "m", error: "o", group: "~x", start: "50" }), listing);
  assert.equal(queries.length, 3);
});

test("a listing of one page is read again at every refresh", async (t) => {
  const queries = serveLetters(t, 3);
  await read();
  await read();
  assert.equal(queries.length, 2);
});

test("a listing is bounded in rows and in size, and reports that it is partial", async (t) => {
  const queries = serveLetters(t, Infinity, (i) => ({ key: `${i}`, text: "" }));
  const many = await read();
  assert.deepEqual([many.rows.length, many.partial, queries.length], [maxRows, true, maxRows / 1000 + 1]);
  const long = " ".repeat(4096);
  serveLetters(t, Infinity, () => ({ key: "", text: "", correlation_id: long }));
  const large = await read();
  assert.deepEqual([large.rows.length, large.partial], [maxCharacters / long.length, true]);
});

test("a filter selects by status and time, and counts what has no time", async (t) => {
  serveLetters(t, 5, (i) => letter(1000 * i, [{}, {}, { retried: true }, {}, { last_at: undefined, last_ms: 1 }][i]));
  const listing = await read({ status: "waiting", from: "2026-01-31 12:00:01 UTC", before: "2026-01-31T12:00:03.000Z" });
  assert.deepEqual([listing.rows.map((row) => row.key), listing.undated], [["m1000"], 1]);
  assert.equal((await read()).rows[0].key, "m4000", "an unknown time sorts first");
});

test("a filter selects the middleware's requests by their caller's key", async (t) => {
  const keys = ["request 3:ada,4:POST,1:/,2:k1,", "key 3:ada,2:k1,", "k1", "k10", "request 2:k1,4:POST,1:/,3:ok1,"];
  serveLetters(t, keys.length, (i) => letter(i, { key: keys[i] }));
  assert.deepEqual((await read({ request: "k1" })).rows.map((row) => row.key), keys.slice(0, 3));
});

test("a filter recognizes downstream and step keys, and rejects what it cannot apply", () => {
  const key = `kvonce-${"0a".repeat(16)}`;
  assert.deepEqual(new Filter({ find: ` ${key}-charge` }).parameters, { key_prefix: "", downstream_key: key, error: "" });
  for (const query of [{ from: "yesterday" }, { before: "2026-13-01T00:00" }, { from: "2026-01-31T12:00+09:00" }, { status: "dead" }]) {
    assert.throws(() => new Filter(query), { status: 400 });
  }
});

test("only dead letters that never took effect can be retried", () => {
  assert.deepEqual([
    { reason: "rejected" }, { reason: "resolved", never_sent: true }, { reason: "resolved" }, { reason: "key_conflict" },
    { reason: "rejected", retried: true }, { reason: "rejected", redriven_as: "k" }, { reason: "rejected", replaced_by: "ab" },
  ].map(retriable), [true, true, false, false, false, false, false]);
});

/** Sends the numbers below 100. Each of them fails with the error that the callback returns. */
async function sendHundred(errorOf, cancelAfter = Infinity) {
  const sent = [];
  let finished = 0;
  const report = await sendAll([...Array(100).keys()], async (i) => {
    sent.push(i);
    if (errorOf(i)) throw errorOf(i);
  }, { cancelled: () => finished >= cancelAfter, progress: (n) => (finished = n) });
  const skipped = [...report.skipped.values()].reduce((sum, { count }) => sum + count, 0);
  assert.deepEqual(sent, [...Array(100 - report.remaining).keys()], "each is sent at most once");
  assert.deepEqual([report.applied + skipped + report.unknown.length, finished], [sent.length, sent.length]);
  return report;
}

test("a bulk action skips what has changed, and continues", async () => {
  const report = await sendHundred((i) => i % 2 && new ApiError(409, { code: "VERSION_CHANGED", outcome: "not_applied" }));
  const { count, examples } = report.skipped.get("changed after the list was read");
  assert.deepEqual([report.applied, count, examples.length, report.remaining, report.failure], [50, 50, maxExamples, 0, ""]);
});

test("a bulk action ends when it is cancelled, denied, or loses a response", async () => {
  const cancelled = await sendHundred(() => false, 10);
  assert.ok(cancelled.remaining > 50 && !cancelled.failure);
  const denied = await sendHundred(() => new ApiError(403, { detail: "needs operate", outcome: "refused" }));
  assert.ok(denied.remaining > 50 && denied.failure === "needs operate");
  const lost = await sendHundred((i) => i === 3 && new ApiError(0, {}));
  assert.deepEqual([lost.unknown, lost.failure, lost.remaining > 50], [[3], "no response", true]);
});
