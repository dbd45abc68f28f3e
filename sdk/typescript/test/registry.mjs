// Scripted nodes for the tests of default writes.

import { randomUUID } from "node:crypto";

import { Client } from "kvonce";

import { ENDPOINTS, json, text } from "./fake.mjs";

export const CLUSTER_ID = "c".repeat(32);
export const TTL_MS = 300_000;
export const TICKET = /^kvonce-write·c{32}\.\d+\.\d+\.\d+\.[0-9a-f]{32}\.[0-9a-f]{32}$/;
export const ORDINARY_KEY = /^[0-9a-f]{32}$/;

export const FROM_LOG = { "Kvonce-Index": "9" };

/** The body of both an increment's response and a transaction's. */
export const RESULT = { value: 1, succeeded: true, revision: 7, ops: [{ number: 1 }] };

export const applied = json(RESULT, FROM_LOG);

/** An error that the log has decided. */
export const decided = (status, code, outcome) => text(status, JSON.stringify({ code, outcome }), FROM_LOG);

export const summary = ({ name, code, outcome }) => `${name} ${code} ${outcome}`;

/**
 * Returns a cluster with a responder for each kind of request: `register`, `keepalive`, `numbered`,
 * `keyed` and `read`. A test can replace them in `respond`. Its clients have a token of their own,
 * so that they share no registration with those of other tests.
 */
export function fakeCluster(responders = {}, window = 1024) {
  const idBySecret = new Map();
  function register({ headers }) {
    const secret = headers["Kvonce-Secret"];
    if (!idBySecret.has(secret)) idBySecret.set(secret, String(idBySecret.size + 1));
    return json({ cluster_id: CLUSTER_ID, client_id: idBySecret.get(secret), ttl_ms: TTL_MS, window })();
  }
  const plain = json(RESULT);
  const respond = { register, keepalive: json({}), numbered: applied, keyed: plain, read: plain, ...responders };
  const requests = [];
  async function fetch(url, init) {
    const { pathname, searchParams } = new URL(url);
    const request = { ...init, pathname, query: Object.fromEntries(searchParams), at: performance.now() };
    request.kind = kindOf(request);
    requests.push(request);
    return respond[request.kind](request);
  }
  const token = randomUUID();
  const newClient = (options) => new Client({ endpoints: ENDPOINTS, token, fetch, ...options });
  const to = (kind) => requests.filter((request) => request.kind === kind);
  return {
    client: newClient(),
    newClient,
    fetch,
    register,
    respond,
    requests,
    to,
    kinds: () => requests.map(({ kind }) => kind),
    /** Returns "CLIENT_ID.SEQUENCE.FIRST" for each numbered request. */
    numbers: () => to("numbered").map(({ query }) => `${query.client_id}.${query.sequence}.${query.first_outstanding}`),
  };
}

function kindOf({ pathname, query, headers }) {
  if (pathname.startsWith("/v1/clients/")) return pathname.split("/").at(-1);
  if (query.sequence) return "numbered";
  return headers["Idempotency-Key"] ? "keyed" : "read";
}
