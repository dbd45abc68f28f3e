// The timeouts of the relay and the SQL consumer while the event loop is blocked, on virtual time.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { Database } from "../dist/consumer/database.js";
import { attempt } from "../dist/outbox/attempt.js";
import { Relay } from "../dist/outbox/relay.js";

const row = { event_key: "k", topic: "t", headers: "{}", failures: 0, addedAt: 0 };
const silence = () => new Promise(() => undefined);

class Clock {
  now = 0;

  constructor({ mock }) {
    this.timers = mock.timers;
    mock.timers.enable({ apis: ["setTimeout"] });
    mock.method(performance, "now", () => this.now);
  }

  /** Resolves like a response that arrives meanwhile: Node runs the due timers before it reads a socket. */
  async block(ms) {
    await setImmediate();
    const read = setImmediate();
    this.now += ms;
    this.timers.tick(ms);
    await read;
  }

  async passUntil(condition) {
    while (!condition()) {
      await this.block(50);
      await setImmediate();
    }
  }
}

function newPool(query) {
  const client = Object.assign(new EventEmitter(), { query, release: () => undefined });
  return Object.assign(new EventEmitter(), { totalCount: 0, query, connect: async () => client });
}

for (const start of [0, 950]) {
  test(`an event is confirmed although the event loop is blocked after ${start} ms`, async (t) => {
    const clock = new Clock(t);
    const publish = () => clock.passUntil(() => clock.now >= start).then(() => clock.block(1500));
    assert.equal(await attempt(row, publish, 1000, new AbortController().signal), undefined);
  });
}

test("a publisher can make another round trip after the event loop was blocked", async (t) => {
  const clock = new Clock(t);
  const publish = () => clock.block(1500).then(() => clock.passUntil(() => clock.now >= 1700));
  assert.equal(await attempt(row, publish, 1000, new AbortController().signal), undefined);
});

for (const timeoutMs of [1000, 4500]) {
  test(`a silent publisher is aborted after ${timeoutMs} ms`, async (t) => {
    const [clock, closed] = [new Clock(t), new AbortController()];
    let signal;
    const failure = attempt(row, (_, given) => ((signal = given), silence()), timeoutMs, closed.signal);
    await clock.passUntil(() => signal.aborted);
    closed.abort();
    assert.equal(clock.now, timeoutMs);
    assert.match((await failure).error, /no confirmation/);
  });
}

test("a blocked event loop does not fail BEGIN", async (t) => {
  const clock = new Clock(t);
  const pool = newPool(async (text) => (text === "BEGIN" && (await clock.block(30_000)), {}));
  assert.equal(await new Database(pool).transact(async () => "applied"), "applied");
});

test("a blocked event loop does not fail the relay's query", async (t) => {
  const [clock, stop] = [new Clock(t), new AbortController()];
  const warn = t.mock.method(process, "emitWarning", () => undefined);
  const rows = { check: () => clock.block(30_000), sql: String };
  const sender = { wait: async () => stop.abort(), moveResultsTo() {}, release() {}, close() {} };
  await new Relay(newPool(async () => ({ rowCount: 0 })), rows, sender, 50, "", stop.signal).run();
  assert.deepEqual(warn.mock.calls.map((call) => call.arguments[0]), []);
});
