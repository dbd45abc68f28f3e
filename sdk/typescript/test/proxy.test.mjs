// The global fetch is a stub here, because the oldest supported Node.js ignores the proxy variables.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Client } from "kvonce";

import { connectionRefused, failure, text } from "./fake.mjs";

const ENDPOINT = "http://127.0.0.1:1";
const PROXY = "http://ada:hunter2@127.0.0.1:3128";
const ENABLED = { NODE_USE_ENV_PROXY: "1", HTTP_PROXY: PROXY };

/** Returns the messages with which a call and a watch fail in such a process. */
async function messagesIn(t, { env, version = "24.5.0", respond = connectionRefused, ownFetch = false }) {
  const fetch = t.mock.method(globalThis, "fetch", async () => respond());
  const original = Object.getOwnPropertyDescriptors(process);
  Object.defineProperties(process, { env: { value: env }, versions: { value: { node: version } } });
  try {
    const client = new Client({ endpoints: ENDPOINT, timeoutMs: 100, ...(ownFetch && { fetch }) });
    const errors = await Promise.all([client.get("k"), client.listConsistent({ prefix: "k" })].map(failure));
    return errors.map((error) => error.message);
  } finally {
    Object.defineProperties(process, { env: original.env, versions: original.versions });
  }
}

for (const [name, setting] of Object.entries({
  "a refused connection": { env: ENABLED },
  "an error page": { env: ENABLED, respond: text(403, "denied") },
  "a proxy that NODE_OPTIONS enables": {
    env: { NODE_OPTIONS: "--use-env-proxy", HTTP_PROXY: PROXY },
    version: "22.21.0",
  },
})) {
  test(`the error for ${name} names the proxy without its credentials`, async (t) => {
    for (const message of await messagesIn(t, setting)) {
      assert.match(message, /through the proxy 127\.0\.0\.1:3128 \(HTTP_PROXY\)/);
      assert.doesNotMatch(message, /ada|hunter2/);
    }
  });
}

for (const [name, setting] of Object.entries({
  "is not enabled": { env: { HTTP_PROXY: PROXY } },
  "is only for HTTPS": { env: { NODE_USE_ENV_PROXY: "1", HTTPS_PROXY: PROXY } },
  "Node.js does not support": { env: ENABLED, version: "20.20.0" },
  "the caller's fetch may not use": { env: ENABLED, ownFetch: true },
})) {
  test(`an error does not name a proxy that ${name}`, async (t) => {
    for (const message of await messagesIn(t, setting)) assert.doesNotMatch(message, /proxy/);
  });
}
