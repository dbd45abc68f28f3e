import assert from "node:assert/strict";
import { mock } from "node:test";

import { AbortError, InvalidArgumentError, UnavailableError } from "kvonce";

import { failure, fakeClient, inTurn, KEYED, sleep, timedTest } from "./fake.mjs";

const event = (name, id, data) => `event: ${name}\ndata: ${data}\n${id ? `id: ${id}\n` : ""}\n`;
const puts = (key) =>
  JSON.stringify([{ type: "put", key, value: "v", version: 1, create_revision: 1, mod_revision: 1 }]);
const start = (revision) => event("start", `c1-${revision}`, `{"revision":${revision}}`);
const change = (revision, key = "k") =>
  event("changes", `c1-${revision}`, `{"events":${puts(key)},\ndata: "revision":${revision}}`);
const listing = (key, more) => event("listing", !more && "c1-9", `{"events":${puts(key)},"revision":9,"more":${more}}`);
const RESET = event("reset", "listing", '{"revision":9}');

const details = (status, code) => JSON.stringify({ status, code, outcome: "not_applied" });
const rejection = (status, code) => () => new Response(details(status, code), { status });
const gone = rejection(410, "HISTORY_GONE");
const down = () => Promise.reject(new Error("connection refused"));

/** Sends the events one byte at a time. */
function streaming(events, ends) {
  return ({ signal }) => {
    const body = new ReadableStream({
      start(controller) {
        for (const byte of Buffer.from(events.join(""))) controller.enqueue(Uint8Array.of(byte));
        if (ends) controller.close();
        else signal.addEventListener("abort", () => controller.error(signal.reason));
      },
    });
    return new Response(body, { headers: { "Content-Type": "text/event-stream" } });
  };
}

const ending = (...events) => streaming(events, true);
const open = (...events) => streaming(events, false);
const scripted = (...script) => fakeClient(inTurn(...script));
const resumePoints = (requests) => requests.map(({ headers }) => headers["Last-Event-ID"]);

async function take(count, watch) {
  const batches = [];
  for await (const batch of watch) if (batches.push(batch) === count) break;
  return batches;
}

timedTest("a watch resumes after the last whole event, and closes its connection", async () => {
  const [key, huge] = ["\ufeff\u2028é\n", 2n ** 64n - 1n];
  const cut = ending(start(1), change(2), change(3).slice(0, -1));
  const { client, requests } = scripted(cut, down, rejection(503, "BUSY"), open(start(2), change(huge, key)));
  const [first, second] = await take(2, client.watch({ key: "k" }));
  assert.deepEqual([first.revision, second.revision, second.events[0].keyText], [2n, huge, key]);
  assert.deepEqual(resumePoints(requests), [undefined, "c1-2", "c1-2", "c1-2"]);
  assert.ok(requests.every(({ signal }) => signal.aborted));
});

timedTest("a watch tries other nodes before a reset", async () => {
  const goneAfterStart = ending(start(1), event("failure", undefined, details(410, "HISTORY_GONE")));
  const { client, requests } = scripted(gone, goneAfterStart, open(start(1), change(2)));
  const [batch] = await take(1, client.watch({ prefix: "", after: 1 }));
  assert.deepEqual([batch.revision, batch.reset], [2n, false]);
  assert.equal(new Set(requests.map(({ origin }) => origin)).size, 3);
  assert.ok(requests.every(({ path }) => path.endsWith("&after=1")));
});

timedTest("a watch resets when no node has the history", async () => {
  const relisted = open(RESET, listing("a", true), listing("b", false));
  const { client, requests } = scripted(ending(start(1)), gone, gone, gone, relisted);
  const batches = await take(2, client.watch({ key: "k", reset: true }));
  assert.equal(batches.map(({ reset, more }) => `${reset} ${more}`).join(), "true true,false false");
  assert.match(requests.at(-1).path, /&list$/);
  assert.equal(resumePoints(requests).at(-1), undefined);
});

timedTest("a watch with a listing resets unless that is disabled", async () => {
  const watch = (options) => {
    const { client } = scripted(ending(RESET, listing("a", false)), gone, gone, gone, open(RESET, listing("b", false)));
    return take(2, client.watch({ key: "k", listing: true, ...options }));
  };
  assert.equal((await watch({})).map(({ reset }) => reset).join(), "true,true");
  assert.equal((await failure(watch({ reset: false }))).code, "HISTORY_GONE");
});

timedTest("lost history is an error without reset, even if a node is down", async () => {
  const { client } = scripted(gone, gone, down);
  assert.equal((await failure(take(1, client.watch({ key: "k", after: 1 })))).code, "HISTORY_GONE");
});

timedTest("a watch leaves a silent node", async () => {
  const { client, requests } = scripted(open(start(1)), open(change(2)));
  await take(1, client.watch({ key: "k", heartbeatMs: 500 }));
  assert.equal(requests[1].at - requests[0].at, 2000);
  assert.notEqual(requests[1].origin, requests[0].origin);
});

timedTest("the timeout bounds only the start of a watch", async (clock) => {
  assert.ok((await failure(take(1, scripted(down).client.watch({ key: "k" })))) instanceof UnavailableError);
  const { client } = scripted(ending(start(1)), (request) => (clock.now < 60_000 ? down : open(change(2)))(request));
  assert.equal((await take(1, client.watch({ key: "k" })))[0].revision, 2n);
});

timedTest("watches take no slots, and abort immediately", async (clock) => {
  const { client } = fakeClient((r) => (r.method === "POST" ? Response.json({ value: 1 }) : open(start(1))(r)));
  const cancel = new AbortController();
  const watches = Array.from({ length: 101 }, () => failure(client.watch({ key: "k", signal: cancel.signal }).next()));
  await sleep(10);
  assert.equal(await client.increment("n", KEYED), 1n);
  cancel.abort();
  assert.ok((await Promise.all(watches)).every((error) => error instanceof AbortError));
  assert.equal(clock.now, 11);
});

timedTest("an interrupted listing starts again", async () => {
  const { client } = scripted(ending(RESET, listing("old", true)), ending(RESET, listing("new", false)));
  const { entries, revision } = await client.listConsistent({ prefix: "" });
  assert.deepEqual([entries.map((entry) => entry.keyText), revision], [["new"], 9n]);
});

timedTest("invalid watch options are rejected before any request", async () => {
  const { client, requests } = scripted(down);
  const invalid = [{ prefix: "" }, { after: -1 }, { after: 1, listing: true }, { heartbeatMs: 5 }, { lisitng: true }];
  for (const options of [{}, { key: "" }, { prefix: "a", end: "b" }, ...invalid.map((o) => ({ key: "k", ...o }))]) {
    assert.ok((await failure(client.watch(options).next())) instanceof InvalidArgumentError, JSON.stringify(options));
  }
  assert.equal(requests.length, 0);
});

timedTest("a long outage causes one warning", async (clock) => {
  const warn = mock.method(process, "emitWarning", () => {});
  const { client } = scripted(ending(start(1)), (request) => (clock.now < 100_000 ? down : open(change(2)))(request));
  await take(1, client.watch({ key: "k" }));
  warn.mock.restore();
  assert.equal(warn.mock.callCount(), 1);
  assert.match(warn.mock.calls[0].arguments[0], /a watch is still reconnecting.*connection refused/);
});
