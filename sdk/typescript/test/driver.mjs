// Turns the conformance suite's requests into SDK calls. See sdk/conformance/README.md.

import { once } from "node:events";
import { writeSync } from "node:fs";
import { createInterface } from "node:readline";

import { AbortError, Client, Declined, GiveUp, KvonceError, NotSent } from "kvonce";

const INTEGER_FIELDS = ["by", "min", "number", "version", "create_revision", "mod_revision", "after"];

const clients = new Map(); // also sessions, locks and lifetimes
const errors = new Map();
const calls = new Map();

/** Writes synchronously, so that the suite sees every event even if it kills the process next. */
function emit(message) {
  const text = JSON.stringify(message, (_, value) => (typeof value === "bigint" ? String(value) : value));
  let rest = Buffer.from(text + "\n");
  while (rest.length > 0) {
    try {
      rest = rest.subarray(writeSync(1, rest));
    } catch (error) {
      if (error.code !== "EAGAIN") throw error;
    }
  }
}

/** Converts a request to the SDK's conventions: bytes, bigints and camel case. */
function toArguments(value, name) {
  if (name === "result") return value;
  if (INTEGER_FIELDS.includes(name) && typeof value === "string") return BigInt(value);
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map((element) => toArguments(element));
  if ("base64" in value) return Buffer.from(value.base64, "base64");
  const camelCase = (field) => field.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  return Object.fromEntries(Object.entries(value).map(([field, x]) => [camelCase(field), toArguments(x, field)]));
}

function pick(request, ...names) {
  return Object.fromEntries(names.filter((name) => name in request).map((name) => [name, request[name]]));
}

function entryJson(entry) {
  if (!entry) return null;
  return {
    key: Buffer.from(entry.key).toString("base64"),
    value: entry.value && Buffer.from(entry.value).toString("base64"),
    version: entry.version,
    create_revision: entry.createRevision,
    mod_revision: entry.modRevision,
    ttl_ms: entry.ttlMs ?? null,
  };
}

function eventJson({ type, key, revision, entry }) {
  return { type, key: Buffer.from(key).toString("base64"), revision, entry: entryJson(entry) };
}

const keyJson = (key) => key && Buffer.from(key).toString("base64");

const errorKeys = (error) => ({ key: keyJson(error.key), cause_key: keyJson(error.cause?.key) });

function txnJson({ succeeded, results }) {
  const resultJson = ({ entry, number, key }) => ({ entry: entryJson(entry), number, key: keyJson(key) });
  return { succeeded, results: results.map(resultJson) };
}

const receiptJson = (receipt) => ({ ...receipt, txn: receipt.txn && txnJson(receipt.txn) });

function deliver(method, client, r, options, call) {
  const names = ["leaseMs", "idempotencyWindowMs", "rerunnable", "body", "fingerprint", "waitMs", "maxAttempts"];
  return client[method](r.consumer, r.key, (attempt) => runSteps(r, attempt, call), options(...names));
}

const operations = {
  connect(_, r) {
    clients.set(r.client, new Client(pick(r, "endpoints", "token", "tokenFile", "timeoutMs")));
  },
  get: async (client, r, options) => entryJson(await client.get(r.key, options())),
  put: (client, r, options) => client.put(r.key, r.value, options("idempotencyKey", "ttlMs", "keepTtl")),
  refresh: (client, r, options) => client.refresh(r.key, r.ttlMs, options("idempotencyKey")),
  delete: (client, r, options) => client.delete(r.key, options("idempotencyKey")),
  increment: (client, r, options) => client.increment(r.key, options("idempotencyKey", "by", "min")),
  compare_and_swap: (client, r, options) =>
    client.compareAndSwap(r.key, r.expected, r.value, options("idempotencyKey", "ttlMs", "keepTtl")),
  async list(client, _, options) {
    const entries = [];
    const listing = client.list(options("prefix", "start", "startAfter", "end", "keysOnly", "reverse"));
    for await (const entry of listing) entries.push(entryJson(entry));
    return entries;
  },
  async list_consistent(client, _, options) {
    const { entries, revision } = await client.listConsistent(options("prefix", "start", "end"));
    return { entries: entries.map(entryJson), revision };
  },
  async watch(client, _, options, call) {
    const names = ["key", "prefix", "start", "end", "after", "listing", "reset", "heartbeatMs", "progress"];
    try {
      for await (const batch of client.watch({ ...options(...names), signal: call.proceed.signal })) {
        emit({ id: call.id, event: "batch", batch: { ...batch, events: batch.events.map(eventJson) } });
      }
    } catch (error) {
      if (!(error instanceof AbortError)) throw error;
    }
  },
  txn: (client, r, options) => client.txn(pick(r, "compare", "then", "else"), options("idempotencyKey")).then(txnJson),
  process: (client, r, options) => client.process(r.consumer, r.key, r.txn, options("body")).then(receiptJson),
  async process_batch(client, r, options) {
    return (await client.processBatch(r.consumer, r.items, options())).map(({ action, receipt, error }) => ({
      action,
      receipt: receipt && receiptJson(receipt),
      error: error && { ...pick(error, "message", "code", "outcome", "status", "action", "stopped"), ...errorKeys(error) },
    }));
  },
  once: (...args) => deliver("once", ...args),
  handle: (...args) => deliver("handle", ...args).then(receiptJson),
  session: (client, r) => void clients.set(r.as, client.session(pick(r, "ttlMs"))),
  async put_ephemeral(session, r, options) {
    clients.set(r.as, await session.putEphemeral(r.key, r.value, options()));
  },
  async lock(session, r, options) {
    const lock = await session.lock(r.name, options("ttlMs", "value", "waitMs"));
    clients.set(r.as, lock);
    return { key: lock.key, token: lock.token };
  },
  close: (session) => session.close(),
  unlock: (lock, _, options) => lock.unlock(options()),
  check: (lifetime) => lifetime.check(),
  wait_lost: (lifetime) => aborted(lifetime.signal),
  resolve: (session, r, options) => session.resolve(errors.get(r.target), options()).then(txnJson),
  async increments(writer, { key, workers, count = Infinity }, _, call) {
    const values = [];
    let taken = 0;
    async function work() {
      for (let last = false; !last && taken++ < count; ) {
        last = call.proceed.signal.aborted;
        if (values.push(await writer.increment(key)) === 1) emit({ id: call.id, event: "written" });
      }
    }
    await Promise.all(Array.from({ length: workers }, work));
    return values;
  },
};

function perform(request, call) {
  const options = (...names) => ({ ...pick(request, "timeoutMs", ...names), signal: call.cancel.signal });
  return operations[request.op](clients.get(request.client), request, options, call);
}

async function aborted(signal) {
  if (!signal.aborted) await once(signal, "abort");
}

const steps = {
  effect: (_, __, call) => emit({ id: call.id, event: "effect" }),
  wait: (_, __, call) => aborted(call.proceed.signal),
  async wait_lost(_, attempt, call) {
    await aborted(attempt.signal);
    emit({ id: call.id, event: "lease_lost" });
  },
  check: (_, attempt) => attempt.check(),
  raise: (request, _, call) => raise(call, new Error(request.message)),
  not_sent: (request, _, call) => raise(call, new NotSent(request.message)),
  give_up: (request, _, call) => raise(call, new GiveUp(request.message, pick(request, "notSent"))),
  decline: (request) => Promise.reject(new Declined(request.result)),
  stage: (request, attempt) => attempt.stage(request.txn),
  async nested(request, _, call) {
    try {
      await perform(request.nested, call);
    } catch (error) {
      raise(call, error);
    }
  },
};

function raise(call, error) {
  call.raised = error;
  throw error;
}

async function runSteps(request, attempt, call) {
  const { idempotencyKey, fence, count } = attempt;
  const more = { maybe_sent: attempt.maybeSent, step_key: attempt.stepKey("capture") };
  emit({ id: call.id, event: "started", idempotency_key: idempotencyKey, fence, attempt: count, ...more });
  for (const step of request.steps ?? []) {
    if (step === "unstorable") return circular();
    await steps[step](request, attempt, call);
  }
  return request.result ?? null;
}

function circular() {
  const value = {};
  value.self = value;
  return value;
}

function errorKind(error, call) {
  if (error === call.raised) return "handler";
  if (error instanceof Declined) return "declined";
  if (call.cancel.signal.aborted) return "cancelled";
  if (error instanceof KvonceError) return "kvonce";
  return error instanceof TypeError || error instanceof RangeError ? "argument" : "other";
}

async function serve(request) {
  const call = { id: request.id, cancel: new AbortController(), proceed: new AbortController() };
  calls.set(call.id, call);
  try {
    emit({ id: call.id, result: (await perform(request, call)) ?? null });
  } catch (error) {
    errors.set(call.id, error);
    const details = error instanceof KvonceError ? pick(error, "code", "outcome", "status", "action", "stopped") : {};
    if (error instanceof KvonceError) Object.assign(details, errorKeys(error));
    if (error instanceof Declined) Object.assign(details, { message: error.result, replayed: error.replayed });
    const kind = errorKind(error, call);
    emit({ id: call.id, error: { kind, message: error.message, ...details, idempotency_key: error.idempotencyKey } });
  } finally {
    calls.delete(call.id);
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const request = toArguments(JSON.parse(line));
  if (request.op === "cancel" || request.op === "proceed") calls.get(request.target)?.[request.op].abort();
  else void serve(request);
}
process.exit(0);
