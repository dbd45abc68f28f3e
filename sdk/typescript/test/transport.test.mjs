import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { inspect } from "node:util";

import { AbortError, AuthError, ConflictError, KvonceError, UnavailableError, OutcomeUnknownError } from "kvonce";

import {
  after,
  connectionRefused,
  connectionReset,
  ENDPOINTS,
  failure,
  fakeClient,
  frozen,
  inTurn,
  json,
  KEYED,
  networkError,
  noContent,
  problem,
  sleep,
  text,
  timedTest,
} from "./fake.mjs";

const notReady = problem(503, "NOT_READY", "refused", { retry_after_ms: 1000 });
const denied = problem(403, "NOT_ALLOWED", "refused");
const belowMin = problem(409, "BELOW_MIN", "not_applied");
const badCertificate = networkError("UNABLE_TO_VERIFY_LEAF_SIGNATURE");

const ambiguous = {
  "a reset": connectionReset,
  "a frozen node": frozen,
  "a 504": problem(504, "TIMEOUT", "unknown"),
  "a proxy's error page": text(502, "<h1>Bad Gateway</h1>"),
  "a proxy's JSON error": text(503, '{"code": "NO_UPSTREAM"}'),
  "a truncated body": text(200, '{"value": 1'),
  "a redirect": text(307, "", { Location: ENDPOINTS[0] }),
};

for (const [name, first] of Object.entries(ambiguous)) {
  timedTest(`after ${name}, a write is repeated unchanged on another node`, async () => {
    const { client, requests } = fakeClient(inTurn(first, json({ value: 7 })));
    assert.equal(await client.increment("k", KEYED), 7n);
    assert.equal(requests.length, 2);
    assert.notEqual(requests[0].origin, requests[1].origin);
    assert.equal(requests[0].headers["Idempotency-Key"], KEYED.idempotencyKey);
    assert.deepEqual(requests[1].headers, requests[0].headers);
    assert.equal(requests[0].redirect, "manual");
  });

  timedTest(`after ${name}, only a recorded response settles the outcome`, async () => {
    const reused = problem(422, "IDEMPOTENCY_KEY_REUSED", "refused");
    const unauthenticated = problem(401, "UNAUTHENTICATED", "not_applied");
    for (const later of [notReady, denied, unauthenticated, reused, connectionRefused, badCertificate]) {
      const { client, requests } = fakeClient(inTurn(first, later));
      const error = await failure(client.increment("k", KEYED));
      assert.ok(error instanceof OutcomeUnknownError, error.stack);
      assert.equal(error.outcome, "unknown");
      assert.equal(error.idempotencyKey, requests[0].headers["Idempotency-Key"]);
    }
    await assert.rejects(fakeClient(inTurn(first, belowMin)).client.increment("k", KEYED), { outcome: "not_applied" });
    const gone = problem(410, "ANSWER_GONE", "applied");
    await assert.rejects(fakeClient(inTurn(first, gone)).client.increment("k", KEYED), { outcome: "applied" });
  });

  timedTest(`after ${name}, a read is not applied`, async () => {
    await assert.rejects(fakeClient(first).client.get("k"), { name: "UnavailableError", outcome: "not_applied" });
  });
}

timedTest("errors have the class, code and outcome of their cause", async () => {
  for (const [respond, type, code, outcome] of [
    [connectionRefused, UnavailableError, "UNAVAILABLE", "refused"],
    [inTurn(notReady, connectionRefused, notReady), UnavailableError, "NOT_READY", "refused"],
    [denied, AuthError, "NOT_ALLOWED", "refused"],
    [problem(422, "IDEMPOTENCY_KEY_REUSED", "refused"), ConflictError, "IDEMPOTENCY_KEY_REUSED", "refused"],
    [problem(418, "FUTURE_CODE", "not_applied"), KvonceError, "FUTURE_CODE", "not_applied"],
    [frozen, OutcomeUnknownError, "UNANSWERED", "unknown"],
    [text(400, "This port requires HTTPS.\n"), UnavailableError, "UNEXPECTED_RESPONSE", "refused"],
    [text(200, "<h1>Welcome</h1>"), OutcomeUnknownError, "UNEXPECTED_RESPONSE", "unknown"],
  ]) {
    const error = await failure(fakeClient(respond).client.put("k", "v", KEYED));
    assert.deepEqual([error.constructor, error.code, error.outcome, error.action], [type, code, outcome, "retry"]);
  }
});

timedTest("only a node's NOT_FOUND means that a key is missing", async () => {
  assert.equal(await fakeClient(problem(404, "NOT_FOUND", "not_applied")).client.get("k"), undefined);
  await assert.rejects(fakeClient(text(404, "not found")).client.get("k"), { code: "UNEXPECTED_RESPONSE" });
});

timedTest("a proxy's problem is reported after one attempt at each node, but a truncated one is retried", async () => {
  const init = { status: 413, headers: { "Content-Type": "application/problem+json" } };
  for (const [body, retried] of [
    ['{"title": "Too large"}', false],
    ['{"title": "Too', true],
  ]) {
    const { client, requests } = fakeClient(() => new Response(body, init));
    await assert.rejects(client.put("k", "v", KEYED), { code: "UNEXPECTED_RESPONSE", outcome: "unknown" });
    assert.equal(requests.length > ENDPOINTS.length, retried);
  }
});

timedTest("a certificate failure is reported after one attempt at each node", async () => {
  const { client, requests } = fakeClient(badCertificate);
  const expected = { code: "TLS_FAILED", outcome: "refused", message: /UNABLE_TO_VERIFY/ };
  await assert.rejects(client.put("k", "v", KEYED), expected);
  assert.equal(requests.length, ENDPOINTS.length);
});

timedTest("retries back off, and end at the timeout", async (clock) => {
  const { client, requests } = fakeClient(notReady);
  const start = clock.now;
  await assert.rejects(client.put("k", "v", { ...KEYED, timeoutMs: 4000 }), { status: 503, retryAfterMs: 1000 });
  assert.ok(Math.abs(clock.now - start - 4000) <= 1);
  assert.equal(requests[2].at, start, "each node is tried without delay");
  assert.ok(requests[3].at > start && requests[3].at < start + 100, "the first delay is shorter than Retry-After");
  assert.ok(requests.length < 70);
});

timedTest("the client stays with the node that worked", async () => {
  const { client, requests } = fakeClient(inTurn(connectionRefused, noContent));
  for (let i = 0; i < 3; i++) await client.delete("k", KEYED);
  assert.equal(new Set(requests.slice(1).map((request) => request.origin)).size, 1);
});

timedTest("a call that times out on a frozen node moves the next call to another", async () => {
  const { client, requests } = fakeClient(inTurn(frozen, noContent), { timeoutMs: 100 });
  await assert.rejects(client.delete("k", KEYED), OutcomeUnknownError);
  await client.delete("k", KEYED);
  assert.notEqual(requests[1].origin, requests[0].origin);
});

timedTest("a request that is slow on every node succeeds, and its other attempts are aborted", async () => {
  const { client, requests } = fakeClient(after(9000, noContent));
  await client.put("k", "v", KEYED);
  assert.deepEqual(
    requests.map((request) => request.signal.aborted),
    [false, true, true],
  );
});

timedTest("a retry sends the original bytes after the caller changes its buffer", async () => {
  const { client, requests } = fakeClient(inTurn(frozen, noContent));
  const value = Buffer.from("old");
  const put = client.put("k", value, KEYED);
  value.write("new");
  await put;
  assert.equal(Buffer.from(requests[1].body).toString(), "old");
});

timedTest("aborting a write in flight exposes its key", async () => {
  const { client, requests } = fakeClient(frozen);
  const controller = new AbortController();
  const options = { signal: controller.signal, idempotencyKey: 'order "9"' };
  setTimeout(() => controller.abort("shutdown"), 10);
  const expected = { code: "CANCELLED", outcome: "unknown", idempotencyKey: 'order "9"', cause: "shutdown" };
  await assert.rejects(client.put("k", "v", options), expected);
  await assert.rejects(client.put("k", "v", options), AbortError);
  assert.deepEqual(
    requests.map((request) => request.headers["Idempotency-Key"]),
    ['"order \\"9\\""'],
  );
});

timedTest("calls beyond the limit queue, and leave the queue on a timeout or abort", async () => {
  const { client, requests } = fakeClient(after(1000, noContent));
  const { signal } = new AbortController();
  const writes = Array.from({ length: 250 }, () => client.put("k", "v", { ...KEYED, signal }));
  await sleep(1);
  assert.equal(requests.length, 100);
  assert.equal(getEventListeners(signal, "abort").length, 1);
  const queueTimeout = { name: "UnavailableError", code: "TOO_MANY_WAITING", outcome: "refused" };
  await assert.rejects(client.put("k", "v", { ...KEYED, timeoutMs: 10 }), queueTimeout);
  await assert.rejects(client.put("k", "v", { ...KEYED, signal: AbortSignal.abort() }), AbortError);
  await Promise.all(writes);
  assert.equal(requests.length, 250);
});

timedTest("a queued call is not sent just before its deadline", async () => {
  const { client, requests } = fakeClient(after(1000, noContent));
  const writes = Array.from({ length: 100 }, () => client.put("k", "v", KEYED));
  const expected = { code: "TOO_MANY_WAITING", outcome: "refused" };
  await assert.rejects(client.put("k", "v", { ...KEYED, timeoutMs: 1050 }), expected);
  await Promise.all(writes);
  assert.equal(requests.length, 100);
});

timedTest("the token is sent, but never shown", async () => {
  const echo = (request) => text(502, request.headers.Authorization)();
  const { client, requests } = fakeClient(echo, { token: "s3cret\n" });
  const error = await failure(client.get("k"));
  assert.equal(requests[0].headers.Authorization, "Bearer s3cret");
  assert.doesNotMatch(inspect([client, error], { depth: null, showHidden: true }), /s3cret/);
});

timedTest("list fetches pages lazily, and only from its endpoints", async () => {
  const page = (key, next) => json({ keys: [{ key, version: 1, create_revision: 2, mod_revision: 3 }], next });
  const { client, requests } = fakeClient(inTurn(page("a", "/v1/kv?start=a%00"), page("b"), page("c", "0/v1/kv?")));
  const seen = [];
  for await (const { keyText } of client.list({ prefix: "a+ ", keysOnly: true })) seen.push([keyText, requests.length]);
  assert.deepEqual(seen, [
    ["a", 1],
    ["b", 2],
  ]);
  assert.deepEqual(
    requests.map((request) => request.path),
    ["/v1/kv?prefix=a%2B%20&keys_only=true", "/v1/kv?start=a%00"],
  );
  await assert.rejects(client.list({ keysOnly: true }).next(), { code: "UNEXPECTED_RESPONSE" });
});

timedTest("the gRPC port and an untrusted CA get a hint", async () => {
  for (const [code, message] of [
    ["HPE_INVALID_CONSTANT", /gRPC port, use its HTTP port/],
    ["UNABLE_TO_VERIFY_LEAF_SIGNATURE", /NODE_EXTRA_CA_CERTS/],
    ["SELF_SIGNED_CERT_IN_CHAIN", /NODE_EXTRA_CA_CERTS/],
  ]) {
    await assert.rejects(fakeClient(networkError(code)).client.get("k"), { message });
  }
});

timedTest("a closed client does not rule out an earlier write with the key", async () => {
  const { client } = fakeClient(noContent);
  await client.close();
  await assert.rejects(client.increment("k"), { code: "CLIENT_CLOSED", outcome: "not_applied" });
  const expected = { code: "CLIENT_CLOSED", outcome: "refused", idempotencyKey: "pay-17" };
  await assert.rejects(client.increment("k", { idempotencyKey: "pay-17" }), expected);
});
