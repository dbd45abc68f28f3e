// A virtual clock and a scripted fetch, which make the unit tests fast and deterministic.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { Client } from "kvonce";

export const ENDPOINTS = ["http://127.0.0.1:1001", "http://127.0.0.1:1002", "http://127.0.0.1:1003"];

/** Makes a write skip the client registry, which only registry.mjs simulates. */
export const KEYED = { idempotencyKey: "order-1" };

/** Runs a test in virtual time, which jumps to the next timer whenever the test waits. */
export function timedTest(name, body) {
  test(name, async (t) => {
    const clock = installClock(t);
    let running = true;
    const done = body(clock).finally(() => (running = false));
    done.catch(() => {}); // reported by the await below
    for (await setImmediate(); running; await setImmediate()) clock.fireNext();
    await done;
    assert.ok(![...clock.timers].some((timer) => timer.keepsAlive), "a timer outlived the call");
    // Background work must end too, and must not run on the next test's clock.
    for (; clock.timers.size > 0; await setImmediate()) clock.fireNext();
  });
}

function installClock(t) {
  const clock = {
    now: 1,
    timers: new Set(),
    fireNext() {
      assert.ok(clock.timers.size > 0 && clock.now < 1e11, "the test is blocked forever");
      const next = [...clock.timers].reduce((a, b) => (b.at < a.at ? b : a));
      clock.timers.delete(next);
      clock.now = Math.max(clock.now, next.at);
      next.callback();
    },
  };
  const real = { setTimeout, clearTimeout };
  t.after(() => {
    Object.assign(globalThis, real);
    delete performance.now;
  });
  performance.now = () => clock.now;
  globalThis.clearTimeout = (timer) => clock.timers.delete(timer);
  globalThis.setTimeout = (callback, ms) => {
    assert.ok(ms < 2 ** 31, "a real timer would overflow");
    const timer = { callback, at: clock.now + ms, keepsAlive: true, unref: () => (timer.keepsAlive = false) };
    clock.timers.add(timer);
    return timer;
  };
  return clock;
}

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export const aborted = (signal) => new Promise((resolve) => signal.addEventListener("abort", resolve));

/** Returns the error that a promise rejects with. */
export const failure = (promise) =>
  promise.then(
    () => assert.fail("the call succeeded"),
    (error) => error,
  );

/** Returns a client whose requests are recorded and passed to respond. */
export function fakeClient(respond, options = {}) {
  const requests = [];
  async function fetch(url, init) {
    const { origin, pathname, search } = new URL(url); // normalizes the path, as fetch does
    const request = { ...init, origin, path: pathname + search, at: performance.now() };
    requests.push(request);
    return respond(request);
  }
  return { client: new Client({ endpoints: ENDPOINTS, fetch, ...options }), requests };
}

// Each function below is, or returns, a responder.

/** Uses each responder once, and the last one for all further requests. */
export function inTurn(...responders) {
  return (request) => (responders.length > 1 ? responders.shift() : responders[0])(request);
}

export const text = (status, body, headers) => () => new Response(body, { status, headers });

export const json = (body, headers) => text(200, JSON.stringify(body), headers);

export const noContent = text(204, null);

export const problem = (status, code, outcome, more) =>
  text(status, JSON.stringify({ code, outcome, detail: "detail", ...more }), {
    "Content-Type": "application/problem+json",
  });

export const networkError = (code, syscall) => () => {
  throw new TypeError("fetch failed", { cause: Object.assign(new Error(code), { code, syscall }) });
};

export const connectionRefused = networkError("ECONNREFUSED", "connect");

export const connectionReset = networkError("ECONNRESET", "read");

export async function frozen({ signal }) {
  await aborted(signal);
  throw signal.reason;
}

export const after = (ms, respond) => (request) =>
  new Promise((resolve, reject) => {
    const timer = setTimeout(() => resolve(respond(request)), ms);
    request.signal.addEventListener("abort", () => {
      clearTimeout(timer);
      reject(request.signal.reason);
    });
  });
