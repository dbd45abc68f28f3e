// When a process's default writes share a registration, and when they replace it.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { mock, test } from "node:test";

import {
  after,
  connectionRefused,
  ENDPOINTS,
  failure,
  frozen,
  inTurn,
  problem,
  sleep,
  text,
  timedTest,
} from "./fake.mjs";
import { applied, decided, fakeCluster, ORDINARY_KEY, summary, TTL_MS } from "./registry.mjs";

mock.method(process, "emitWarning", () => {});

const denied = problem(403, "NOT_ALLOWED", "refused");
const clientsFull = problem(507, "CLIENTS_FULL", "refused");
const verifierUsed = problem(409, "VERIFIER_USED", "refused");

const concurrently = (count, call) => Promise.all(Array.from({ length: count }, call));
const secretOf = ({ headers }) => headers["Kvonce-Secret"];

timedTest("clients with the same endpoints and token share a registration, which close leaves alone", async () => {
  const { client, newClient, fetch, kinds, numbers, to } = fakeCluster();
  await client.increment("k");
  await client.close();
  await newClient({ endpoints: ENDPOINTS.toReversed(), fetch: (url, init) => fetch(url, init) }).increment("k");
  assert.deepEqual(kinds(), ["register", "numbered", "numbered"]);
  assert.deepEqual(numbers(), ["1.1.1", "1.2.2"]);
  assert.match(to("register")[0].query.name, /^shared-registration.test.mjs@/);
});

timedTest("clients with other endpoints or another token share nothing", async () => {
  const { client, newClient, numbers } = fakeCluster();
  const others = [newClient({ token: "other" }), newClient({ endpoints: ENDPOINTS[0] })];
  for (const writer of [client, ...others, client]) await writer.increment("k");
  assert.deepEqual(numbers(), ["1.1.1", "2.1.1", "3.1.1", "1.2.2"]);
});

test("a token file identifies a client by its path", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "kvonce-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const { newClient, numbers } = fakeCluster();
  for (const [name, token] of [["a", "first"], ["a", "rotated"], ["b", "rotated"]]) {
    writeFileSync(join(directory, name), token);
    await newClient({ token: undefined, tokenFile: join(directory, name) }).increment("k");
  }
  assert.deepEqual(numbers(), ["1.1.1", "1.2.2", "2.1.1"]);
});

timedTest("without a token, a custom fetch identifies a client only over TLS", async () => {
  for (const [endpoints, expected] of [
    ["https://127.0.0.1:1004", ["1.1.1", "1.2.2", "2.1.1"]],
    ["http://127.0.0.1:1004", ["1.1.1", "1.2.2", "1.3.3"]],
  ]) {
    const cluster = fakeCluster();
    for (const fetch of [cluster.fetch, cluster.fetch, (url, init) => cluster.fetch(url, init)]) {
      await cluster.newClient({ endpoints, token: undefined, fetch }).increment("k");
    }
    assert.deepEqual(cluster.numbers(), expected);
  }
});

timedTest("concurrent first writes register with one secret, and queued registrations are dropped", async () => {
  const { client, respond, register, to, numbers } = fakeCluster();
  respond.register = after(10, register);
  await concurrently(300, () => client.increment("k"));
  assert.equal(to("register").length, 100);
  assert.equal(new Set(to("register").map(secretOf)).size, 1);
  assert.match(numbers().at(-1), /^1\.300\./);
});

timedTest("a first write does not wait for another's registration", async (clock) => {
  const { client, respond, register, numbers } = fakeCluster();
  respond.register = inTurn(after(2000, verifierUsed), register);
  const slow = client.increment("k");
  await client.increment("k");
  assert.equal(clock.now, 1);
  await slow;
  assert.deepEqual(numbers(), ["1.1.1", "1.2.2"]);
});

for (const [name, registerMs, requests] of [["once", 100, 1], ["again if that is slow", 200, 50]]) {
  timedTest(`a busy client asks for its next registration ${name}`, async () => {
    const { client, respond, register, to } = fakeCluster({ numbered: after(10, applied) });
    await client.increment("k");
    respond.numbered = after(10, decided(410, "UNKNOWN_CLIENT", "unknown"));
    await failure(client.increment("k"));
    respond.numbered = applied;
    respond.register = after(registerMs, register);
    await concurrently(50, () => client.increment("k"));
    assert.equal(to("register").length, 1 + requests);
  });
}

timedTest("a registration is replaced after half its TTL, counted from when a write was sent", async () => {
  const { client, numbers } = fakeCluster({ numbered: after(1000, applied) });
  for (const idleMs of [TTL_MS / 2 - 1001, TTL_MS / 2 - 1001, TTL_MS / 2 - 1000, 0]) {
    await client.increment("k");
    await sleep(idleMs);
  }
  assert.deepEqual(numbers(), ["1.1.1", "1.2.2", "1.3.3", "2.1.1"]);
});

timedTest("a write that the log did not resolve does not postpone the replacement", async () => {
  const { client, numbers } = fakeCluster({ numbered: inTurn(applied, denied, applied) });
  await client.increment("k");
  await sleep(TTL_MS / 4);
  await failure(client.increment("k"));
  await sleep(TTL_MS / 4);
  await client.increment("k");
  assert.equal(numbers().at(-1), "2.1.1");
});

test("a registration is replaced after the machine has slept", async (t) => {
  const { client, numbers } = fakeCluster();
  await client.increment("k");
  const later = Date.now() + TTL_MS / 2;
  t.mock.method(Date, "now", () => later);
  await client.increment("k");
  assert.deepEqual(numbers(), ["1.1.1", "2.1.1"]);
});

timedTest("writes beyond a full window take new registrations", async () => {
  const { client, to } = fakeCluster({ numbered: after(10, applied) }, 4);
  await concurrently(50, () => client.increment("k"));
  assert.equal(to("numbered").length, 50);
  assert.ok(to("numbered").every(({ query }) => query.sequence - query.first_outstanding < 4));
});

timedTest("a queued write starts over if its registration has ended meanwhile", async () => {
  const { client, respond, numbers } = fakeCluster();
  await client.increment("k");
  respond.numbered = inTurn(after(10, decided(410, "UNKNOWN_CLIENT", "unknown")), after(20, applied));
  // The call that fails frees its place in the queue before it reports the end.
  await Promise.allSettled(Array.from({ length: 102 }, () => client.increment("k")));
  assert.equal(numbers().length, 103);
  assert.match(numbers().at(-1), /^2\./);
});

timedTest("an unresolved write is never acknowledged, and its registration takes 64 more", async () => {
  const { client, numbers } = fakeCluster({ numbered: inTurn(applied, denied, applied) });
  await client.increment("k");
  await failure(client.increment("k"));
  for (let i = 0; i < 65; i++) await client.increment("k");
  assert.deepEqual(numbers().slice(-2), ["1.66.2", "2.1.1"]);
});

for (const [name, rejection] of Object.entries({
  "a full registry": clientsFull,
  "a gateway's 403": text(403, "<h1>Forbidden</h1>"),
  "a gateway's 404": text(404, "<h1>Not Found</h1>"),
  "a secret that a snapshot's other copy has used": verifierUsed,
})) {
  timedTest(`after ${name}, writes use keys for a second, and then register with a new secret`, async () => {
    const { client, respond, register, requests, kinds, to } = fakeCluster({ register: rejection });
    await client.increment("k");
    const firstRequest = requests.shift();
    requests.splice(0, requests.length - 1);
    respond.register = register;
    await sleep(999);
    await client.increment("k");
    await sleep(1);
    await client.increment("k");
    assert.deepEqual(kinds(), ["keyed", "keyed", "register", "numbered"]);
    assert.notEqual(secretOf(to("register")[0]), secretOf(firstRequest));
    assert.equal(new Set(to("keyed").map(({ headers }) => headers["Idempotency-Key"])).size, 2);
  });
}

timedTest("any other failure to register is the write's error, and is not remembered", async () => {
  for (const [failing, expected] of [
    [problem(401, "UNAUTHENTICATED", "refused"), "AuthError UNAUTHENTICATED not_applied"],
    [text(429, "slow down"), "UnavailableError UNEXPECTED_RESPONSE not_applied"],
    [connectionRefused, "UnavailableError UNAVAILABLE not_applied"],
    [frozen, "UnavailableError UNAVAILABLE not_applied"],
  ]) {
    const { client, respond, register, kinds } = fakeCluster({ register: failing });
    const error = await failure(client.increment("k"));
    assert.equal(summary(error), expected);
    assert.match(error.idempotencyKey, ORDINARY_KEY);
    respond.register = register;
    await client.increment("k");
    assert.deepEqual(kinds().filter((kind) => kind !== "register"), ["numbered"]);
  }
});

test("a write leaves no timer or handle that would keep the process alive", () => {
  const script = `
    import { fakeCluster } from "${new URL("registry.mjs", import.meta.url)}";
    import { setImmediate } from "node:timers/promises";
    await setImmediate();
    await fakeCluster().client.increment("k");
    console.log(JSON.stringify(process.getActiveResourcesInfo()));`;
  const output = execFileSync(process.execPath, ["--input-type=module", "--eval", script], { timeout: 60_000 });
  const besidesStandardStreams = JSON.parse(output).filter((resource) => resource !== "PipeWrap");
  assert.deepEqual(besidesStandardStreams, []);
});

timedTest("a write leaves no background timer either", async (clock) => {
  await fakeCluster().client.increment("k");
  assert.equal(clock.timers.size, 0);
});
