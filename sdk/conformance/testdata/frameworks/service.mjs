// The Express twin of the service in middlewareservice_test.go.

import { pipeline } from "node:stream/promises";
import { gzipSync } from "node:zlib";

import express from "express";
import { Client } from "kvonce";
import { currentAttempt, idempotent, nothingDone } from "kvonce/express";

import { app as documented } from "./app.mjs";
import * as shop from "./shop.mjs";

const VARIANTS = {
  default: {},
  "parser-first": {},
  legacy: {},
  twice: {},
  rerunnable: { rerunnable: true },
  brief: { leaseMs: 2000 },
  "brief-rerunnable": { leaseMs: 2000, rerunnable: true },
  impatient: { leaseMs: 2000, graceMs: 200 },
  "impatient-rerunnable": { leaseMs: 2000, graceMs: 200, rerunnable: true },
  waiting: { waitMs: 600_000 },
  "waiting-legacy": { waitMs: 600_000 },
  "waiting-custom": { waitMs: 600_000, key: (_, body) => JSON.parse(body).id },
  formatted: { formatError: ({ code, outcome, status }) => ({ error: { code, outcome, status } }) },
  custom: { key: (_, body) => JSON.parse(body).id },
  "custom-rerunnable": { rerunnable: true, key: (_, body) => JSON.parse(body).id },
  fingerprinted: { fingerprint: (_, body) => JSON.parse(body).type },
};

const effect = (req, suffix = "") => shop.effect(req.get("X-Effect") + suffix, currentAttempt(req)?.idempotencyKey);
const parsers = express.Router().use(express.json(), express.urlencoded({ extended: true }));

async function* chunks(req) {
  yield "first,";
  await effect(req);
  yield "second";
}

async function handle(req, res) {
  const action = req.get("X-Do");
  if (action === "stream") return pipeline(chunks(req), res);
  if (action === "throw midway") res.write("first,");
  await effect(req);
  let body = Buffer.from("done\xff", "latin1");
  if (action === "silent") return; // as after a rejected promise in Express 4
  if (action === "endless") return res.on("close", () => res.end()).write("first,");
  if (action === "commit") {
    await effect(req, "-commit");
    body = req.get("X-Effect");
  }
  if (action === "commit fails") {
    res.status(201).write(body);
    throw new Error("the commit failed");
  }
  if (action === "parse") {
    await new Promise((resolve) => parsers(req, res, resolve));
    body = `amount=${req.body?.amount ?? ""}`;
  }
  if (action === "throw with status") throw Object.assign(new Error("a downstream call failed"), { status: 429 });
  if (action?.startsWith("throw")) throw new Error("the handler failed");
  if (action === "nothing done") nothingDone(req);
  if (action === "large") body = "x".repeat(1001);
  if (action === "gzip" || action === "br") {
    body = gzipSync(body);
    res.set("Content-Encoding", action);
  }
  res.cookie("session", "secret");
  res.writeHead(Number(req.get("X-Status") ?? 201), { "X-Order": ["17", "18"] }).end(body);
}

const client = new Client({ endpoints: process.env.KVONCE_ENDPOINTS, token: process.env.KVONCE_TOKEN });
const common = {
  leaseMs: 60_000, waitMs: 20, maxRequest: 100_000, maxResponse: 1000, deciding: ["account"], refusals: [401],
};
const app = express();
app.use((req, res, next) => {
  res.set("X-Request-Id", req.get("X-Request-Id") ?? "");
  next();
});
app.use("/parser-first", parsers);
app.use("/twice", idempotent({ client, service: "orders", principal: shop.userOf, ...common }));
for (const [variant, options] of Object.entries(VARIANTS)) {
  app.use(`/${variant}`, idempotent({ client, service: "orders", principal: shop.userOf, ...common, ...options }), handle);
}
app.use(documented);
app.listen({ fd: 3 });
