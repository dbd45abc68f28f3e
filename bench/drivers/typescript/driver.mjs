// The driver of `bench breadth` for Node.js. Package breadth describes its input and output.

import { randomUUID } from "node:crypto";
import { on } from "node:events";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Etcd3 } from "etcd3";
import { Client } from "kvonce";

class Kvonce {
  constructor(endpoint) {
    this.client = new Client({ endpoints: `http://${endpoint}` });
    this.session = this.client.session();
  }

  put(key, value) {
    return this.client.put(key, value);
  }

  async get(key) {
    return (await this.client.get(key))?.value;
  }

  putAll(keys, value) {
    return this.client.txn({ then: keys.map((key) => ({ put: { key, value } })) });
  }

  async listValues(prefix) {
    const values = [];
    for await (const entry of this.client.list({ prefix })) values.push(entry.value);
    return values;
  }

  async lockAndUnlock(name) {
    const lock = await this.session.lock(name);
    await lock.unlock();
  }

  async watch(key) {
    const batches = this.client.watch({ key, progress: true })[Symbol.asyncIterator]();
    await batches.next(); // The first batch reports that the watch has started.
    const nextValue = async () => {
      const { value: batch } = await batches.next();
      return batch.events.length > 0 ? batch.events[0].entry.value : nextValue();
    };
    return { nextValue, close: () => batches.return() };
  }
}

class Etcd {
  constructor(endpoint) {
    this.client = new Etcd3({ hosts: `http://${endpoint}` });
  }

  put(key, value) {
    return this.client.put(key).value(value).exec();
  }

  get(key) {
    return this.client.get(key).buffer();
  }

  putAll(keys, value) {
    // The library's builder requires a comparison.
    return this.client.kv.txn({ success: keys.map((key) => ({ request_put: { key: Buffer.from(key), value } })) });
  }

  async listValues(prefix) {
    const { kvs } = await this.client.getAll().prefix(prefix).exec();
    return kvs.map((entry) => entry.value);
  }

  async lockAndUnlock(name) {
    const lock = await this.client.lock(`locks/${name}`).acquire();
    await lock.release();
  }

  async watch(key) {
    const watcher = await this.client.watch().key(key).create();
    const events = on(watcher, "put");
    const nextValue = async () => {
      const { value: [entry] } = await events.next();
      return entry.value;
    };
    return { nextValue, close: () => watcher.cancel() };
  }
}

function expectValue(got, want) {
  if (!got || !want.equals(got)) throw new Error(`got a wrong value, of ${got?.length} bytes`);
}

/** Makes the calls of one job, and checks their results. */
class Caller {
  started = 0;
  latenciesMs = [];

  constructor(store, job) {
    this.store = store;
    this.job = job;
    this.value = readFileSync(job.valueFile);
    const length = job.call === "txn" ? job.count : 0;
    this.txnKeys = Array.from({ length }, (_, i) => (i === 0 ? job.key : `${job.key}${i}`));
  }

  async run() {
    this.watch = this.job.call === "event" ? await this.store.watch(this.job.key) : undefined;
    const deadline = performance.now() + 1000 * this.job.seconds;
    await Promise.all(Array.from({ length: this.job.inFlight }, () => this.repeat(deadline)));
    await this.watch?.close();
    return { calls: this.latenciesMs.length, medianSeconds: median(this.latenciesMs) / 1000 };
  }

  async repeat(deadline) {
    while (performance.now() < deadline && this.started < this.job.maxCalls) {
      this.started++;
      if (this.job.pauseSeconds > 0) await sleep(1000 * this.job.pauseSeconds);
      this.latenciesMs.push(await this.call());
    }
  }

  /** Makes one call, and returns its latency. */
  async call() {
    if (this.job.call === "get-after-put") return this.readAfterPut(() => this.store.get(this.job.key));
    if (this.job.call === "event") return this.readAfterPut(this.watch.nextValue);
    const start = performance.now();
    await this.callTimedAsAWhole();
    return performance.now() - start;
  }

  async callTimedAsAWhole() {
    const { call, key } = this.job;
    switch (call) {
      case "put":
        return this.store.put(key, this.value);
      case "get":
        return expectValue(await this.store.get(key), this.value);
      case "txn":
        return this.store.putAll(this.txnKeys, this.value);
      case "list":
        return this.list();
      case "lock":
        return this.store.lockAndUnlock(key);
      case "watch":
        return this.watchOnce();
      default:
        throw new Error(`unknown call ${call}`);
    }
  }

  async list() {
    const { length } = await this.store.listValues(this.job.key);
    if (length !== this.job.count) throw new Error(`found ${length} keys, but expected ${this.job.count}`);
  }

  async watchOnce() {
    const watch = await this.store.watch(this.job.key);
    await this.readAfterPut(watch.nextValue);
    await watch.close();
  }

  /** Puts a new value, and returns how long it then takes to read it. */
  async readAfterPut(read) {
    const value = Buffer.from(randomUUID());
    await this.store.put(this.job.key, value);
    const start = performance.now();
    expectValue(await read(), value);
    return performance.now() - start;
  }
}

function median(values) {
  const sorted = values.toSorted((a, b) => a - b);
  const middle = (sorted.length - 1) / 2;
  return (sorted[Math.floor(middle)] + sorted[Math.ceil(middle)]) / 2;
}

const Store = process.argv[2] === "kvonce" ? Kvonce : Etcd;
const stores = new Map();
for await (const line of createInterface({ input: process.stdin })) {
  const job = JSON.parse(line);
  if (!stores.has(job.endpoint)) stores.set(job.endpoint, new Store(job.endpoint));
  console.log(JSON.stringify(await new Caller(stores.get(job.endpoint), job).run()));
}
process.exit(); // The clients' connections would keep the process alive.
