// How the RabbitMQ source and publisher leave a failed node, with a fake amqplib on virtual time.

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { EventEmitter } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import amqplib from "amqplib";

import { RabbitPublisher, RabbitSource } from "../dist/rabbitmq.js";

const url = ["amqp://a", "amqp://b", "amqp://c"];
const respond = async () => ({});

/** The queue "silent" never confirms, and the routing key "unbound" reaches no queue. */
function newChannel(model, fault, cluster) {
  const { requests } = cluster;
  const channel = new EventEmitter();
  model.on("close", () => channel.emit("close")).setMaxListeners(0);
  return Object.assign(channel, {
    checkQueue: respond,
    prefetch: respond,
    close: respond,
    unbindQueue() {
      requests.checks++;
      if (fault() === "busy worker") return cluster.blockEventLoop();
      if (fault() !== "refuses checks") return fault() ? new Promise(() => undefined) : respond();
      const refusal = new Error("ACCESS_REFUSED");
      this.emit("error", refusal);
      return Promise.reject(refusal);
    },
    consume(_queue, receive) {
      requests.consumers++;
      cluster.deliver = () => receive({ fields: {}, properties: {}, content: Buffer.of() });
      return fault() ? new Promise(() => undefined) : respond();
    },
    publish(_exchange, key, _body, { mandatory }, confirm) {
      if (fault() === "alarm") model.emit("blocked");
      else if (fault() === "busy worker") void cluster.blockEventLoop().then(confirm);
      else if (["", "unbound"].includes(key)) {
        if (mandatory) this.emit("return");
        confirm();
      } else if (key !== "silent" && fault() !== "cut off") confirm(fault() && new Error("nack"));
    },
  });
}

class Cluster {
  now = 0;
  dialed = "";
  faults = {};
  /** Whether a second channel exceeds the user's max-channels. */
  limitsUser = false;
  requests = { consumers: 0, checks: 0 };
  /** Dead letters and replays publish through the same code. */
  #publisher = new RabbitPublisher({ url, exchange: "", allowUnroutable: () => true });

  constructor({ mock }) {
    this.timers = mock.timers;
    mock.timers.enable({ apis: ["setTimeout"] });
    mock.method(performance, "now", () => this.now);
    mock.method(amqplib, "connect", async (address) => {
      const node = new URL(address).host;
      this.dialed += node;
      if (this.faults[node] === "killed") throw new Error("ECONNREFUSED");
      const model = Object.assign(new EventEmitter(), { close: respond, connection: { stream: { destroy: respond } } });
      this.newest = model;
      let channels = 0;
      model.createChannel = model.createConfirmChannel = async () => {
        if (this.faults[node] === "has no free channel") throw new Error("No channels left to allocate");
        if (this.limitsUser && ++channels > 1) {
          model.emit("error", Object.assign(new Error("Connection closed: 530 (NOT-ALLOWED)"), { code: 530 }));
          model.emit("close");
          throw new Error("Channel ended, no reply will be forthcoming");
        }
        return newChannel(model, () => this.faults[node], this);
      };
      return model;
    });
  }

  async passSecond() {
    await setImmediate();
    this.now += 1000;
    this.timers.tick(1000);
    await setImmediate();
  }

  /** Resolves like a response that arrives meanwhile: Node runs the due timers before it reads a socket. */
  async blockEventLoop() {
    await setImmediate();
    this.now += 16_000;
    this.timers.tick(16_000);
    await setImmediate();
  }

  /** Reports whether the event is confirmed. Meanwhile, it can publish to another topic every second. */
  async publish(topic, meanwhile) {
    let confirmed;
    const event = { key: "k", topic, headers: {}, body: "" };
    void this.#publisher.publish(event).then(() => (confirmed = true), () => (confirmed = false));
    while (confirmed === undefined) await (meanwhile ? this.publish(meanwhile) : this.passSecond());
    return confirmed;
  }
}

for (const fault of ["cut off", "cut off without a replica"]) {
  test(`a publisher leaves a node that is ${fault}`, async (t) => {
    const cluster = new Cluster(t);
    for (const node of "abc") {
      cluster.faults = { [node]: fault };
      const deadline = cluster.now + 20_000;
      while (!(await cluster.publish("orders", "unbound"))) assert.ok(cluster.now < deadline);
    }
    assert.equal(cluster.dialed, "abca");
  });
}

test("a silent queue does not delay a failover", async (t) => {
  const cluster = new Cluster(t);
  while (cluster.now < 600_000) assert.ok(!(await cluster.publish("silent")));
  cluster.faults[cluster.dialed.at(-1)] = "cut off";
  assert.ok(!(await cluster.publish("orders")));
  assert.ok(await cluster.publish("orders"));
});

test("a killed node is skipped", async (t) => {
  const cluster = new Cluster(t);
  cluster.faults = { a: "killed", b: "killed", c: "killed" };
  assert.ok(!(await cluster.publish("orders")));
  delete cluster.faults.b;
  assert.ok(await cluster.publish("orders"));
  assert.equal(cluster.dialed, "abcab");
});

for (const [name, replacements] of Object.entries({ alarm: 0, busy: 0, quiet: 5, alone: 5 })) {
  test(`an alarm or a silent queue causes no reconnect loop: ${name}`, async (t) => {
    const cluster = new Cluster(t);
    if (name === "alarm") cluster.faults.a = "alarm";
    while (cluster.now < 600_000) { // The pauses are 30, 60, 120 and 240 s.
      assert.ok(!(await cluster.publish("silent", name === "busy" && "orders")));
      if (name === "quiet") assert.ok(await cluster.publish("orders"));
    }
    assert.equal(cluster.dialed.length, 1 + replacements);
  });
}

function startConsumer(warn = respond) {
  const stop = new AbortController();
  const pause = () => setImmediate(); // A reconnect loop must not starve the test.
  const loop = { concurrency: 1, closing: stop.signal, pause, add: respond, consumer: { log: { warn } } };
  const receiving = new RabbitSource({ url, queue: "payments", deadLetterQueue: "dead" }).receive(loop);
  return () => {
    stop.abort();
    return receiving;
  };
}

for (const [fault, checks] of [[undefined, 2], ["refuses checks", 1], ["has no free channel", 0]]) {
  test(`an idle worker adds no consumer on a node that ${fault ?? "is healthy"}`, async (t) => {
    const warn = t.mock.fn();
    const [cluster, stop] = [new Cluster(t), startConsumer(warn)];
    await cluster.passSecond();
    cluster.faults.b = fault;
    while (cluster.now < 59_000) await cluster.passSecond();
    await stop();
    assert.deepEqual(cluster.requests, { consumers: 1, checks });
    assert.equal(warn.mock.callCount(), fault ? 1 : 0);
    assert.equal(cluster.dialed, "ab");
  });
}

test("a worker at its user's channel limit reconnects once", async (t) => {
  const warnings = [];
  const [cluster, stop] = [new Cluster(t), startConsumer((...texts) => warnings.push(...texts))];
  cluster.limitsUser = true;
  while (cluster.now < 300_000) await cluster.passSecond();
  await stop();
  assert.deepEqual([cluster.requests.consumers, cluster.dialed], [2, "abc"]);
  assert.match(warnings.join(), /cannot detect/);
  assert.doesNotMatch(warnings.join(), /majority/);
});

test("a worker checks again on a later connection, because its user's channel limit may have passed", async (t) => {
  const [cluster, stop] = [new Cluster(t), startConsumer()];
  cluster.limitsUser = true;
  while (cluster.now < 60_000) await cluster.passSecond();
  cluster.limitsUser = false;
  cluster.newest.emit("close");
  while (cluster.now < 80_000) await cluster.passSecond();
  await stop();
  assert.equal(cluster.requests.checks, 1);
});

test("an idle worker checks more rarely until its next delivery", async (t) => {
  const [cluster, stop, times] = [new Cluster(t), startConsumer(), []];
  while (cluster.now < 250_000) {
    await cluster.passSecond();
    if (cluster.requests.checks > times.length) times.push(cluster.now / 1000);
    if (cluster.now === 205_000) cluster.deliver();
  }
  await stop();
  assert.deepEqual(times, [10, 30, 70, 130, 190, 215, 235]);
});

test("a blocked event loop does not fail a check", async (t) => {
  const [cluster, stop] = [new Cluster(t), startConsumer()];
  await cluster.passSecond();
  cluster.faults.b = "busy worker";
  while (cluster.now < 300_000) await cluster.passSecond();
  await stop();
  assert.ok(cluster.requests.checks > 0);
  assert.equal(cluster.dialed, "ab");
});

test("a blocked event loop does not fail a publish", async (t) => {
  const cluster = new Cluster(t);
  cluster.faults.a = "busy worker";
  assert.ok(await cluster.publish("orders"));
});

test("a worker does not subscribe without a majority", async (t) => {
  const [cluster, stop] = [new Cluster(t), startConsumer()];
  while (cluster.now < 660_000) {
    await cluster.passSecond();
    cluster.faults = cluster.now < 600_000 ? { a: "cut off", b: "cut off", c: "cut off" } : {};
  }
  await stop();
  assert.equal(cluster.requests.consumers, 2); // before and after the outage
});

test("an idle consumer leaves a cut-off node", async (t) => {
  const [cluster, stop] = [new Cluster(t), startConsumer()];
  while (cluster.now < 60_000) await cluster.passSecond();
  assert.equal(cluster.dialed, "ab");
  cluster.faults.b = "cut off";
  while (cluster.now < 120_000) await cluster.passSecond();
  await stop();
  assert.equal(cluster.dialed, "abc");
});

test("spaces around a URL are ignored", async (t) => {
  new Cluster(t);
  const publisher = new RabbitPublisher({ url: [" amqp://a/ "], exchange: "" });
  await publisher.publish({ key: "k", topic: "orders", headers: {}, body: "" });
  assert.equal(amqplib.connect.mock.calls[0].arguments[0], "amqp://a/");
});
