// A GitHub webhook receiver that handles each delivery once. See docs/messages/webhooks.md.
//
// Run `npm ci && npm run build` in sdk/typescript and `npm ci` here, and then
// `WEBHOOK_SECRET=... node receiver.mjs`. It also reads PORT, KVONCE_ENDPOINTS and KVONCE_TOKEN.

import { createHmac, timingSafeEqual } from "node:crypto";

import express from "express";
import { Client, KvonceError } from "kvonce";

const LOCAL_CLUSTER = "http://127.0.0.1:4301,http://127.0.0.1:4302,http://127.0.0.1:4303";
const STATUS_BY_ACTION = { ack: 200, retry: 503, dead_letter: 422 };

const secret = setting("WEBHOOK_SECRET") ?? fail("set WEBHOOK_SECRET to the secret of the webhook");
const client = new Client({ endpoints: setting("KVONCE_ENDPOINTS") ?? LOCAL_CLUSTER, token: setting("KVONCE_TOKEN") });
const app = express();

// The signature covers the raw bytes, so do not parse the body. GitHub sends up to 25 MB.
app.post("/webhook", express.raw({ type: () => true, limit: "25mb" }), async (request, response) => {
  const body = Buffer.isBuffer(request.body) ? request.body : Buffer.alloc(0);
  // Verify first: otherwise a forged request could claim the ID of a real delivery.
  if (!isSigned(body, request.get("X-Hub-Signature-256") ?? "")) return response.status(401).send("bad signature\n");
  const delivery = request.get("X-GitHub-Delivery");
  if (!delivery) return response.status(400).send("the X-GitHub-Delivery header is missing\n");

  try {
    await client.once("github", delivery, () => handle(delivery), { body });
    return response.sendStatus(200);
  } catch (error) {
    console.error(`delivery ${delivery}: ${String(error)}`);
    return response.sendStatus(STATUS_BY_ACTION[error instanceof KvonceError ? error.action : "retry"]);
  }
});

const server = app.listen(Number(setting("PORT") ?? 8080), "127.0.0.1", (error) => {
  if (error) fail(error.message);
});
// Let running deliveries finish. An interrupted one would become uncertain.
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => server.close());

/**
 * The side effect. Replace it with your own.
 * @param {string} delivery
 */
async function handle(delivery) {
  await new Promise((flushed) => process.stdout.write(`handled ${delivery}\n`, flushed));
}

/**
 * @param {Buffer} body
 * @param {string} signature
 */
function isSigned(body, signature) {
  const expected = Buffer.from(`sha256=${createHmac("sha256", secret).update(body).digest("hex")}`);
  const actual = Buffer.from(signature);
  return actual.length === expected.length && timingSafeEqual(actual, expected);
}

/**
 * Returns an environment variable, or undefined if it is unset or empty.
 * @param {string} name
 */
function setting(name) {
  return process.env[name] === "" ? undefined : process.env[name];
}

/**
 * @param {string} message
 * @returns {never}
 */
function fail(message) {
  console.error(message);
  process.exit(1);
}
