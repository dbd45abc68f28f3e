// The TypeScript SDK's program of package relayprocess.

import { createInterface } from "node:readline";

import * as kvonce from "kvonce";
import pg from "pg";

const { env } = process;
const calls = new Map();
let lastCall = 0;

function publish(event, signal) {
  const { number, ageMs } = kvonce.attemptOf(signal);
  const call = String(++lastCall);
  const body = new TextDecoder().decode(event.body);
  const fields = [call, event.key, event.topic, event.orderKey ?? "", body, number, Math.round(ageMs)];
  process.stdout.write(`${fields.join("\t")}\n`);
  return new Promise((resolve, reject) => {
    calls.set(call, { resolve, reject });
    signal.addEventListener("abort", () => reject(signal.reason));
  });
}

createInterface({ input: process.stdin })
  .on("line", (line) => {
    const [call, verdict, reason] = line.split("\t");
    const { resolve, reject } = calls.get(call);
    calls.delete(call);
    if (verdict === "confirm") resolve();
    else reject(verdict === "giveup" ? new kvonce.GiveUp(reason) : new Error(reason));
  })
  .on("close", () => process.exit());

const pool = new pg.Pool({ host: "127.0.0.1", port: env.RELAY_PORT, user: "postgres", database: env.RELAY_DATABASE });
process.stdout.write("ready\n");
await new kvonce.SqlOutbox("postgres", env.RELAY_OUTBOX).relay(pool, publish, {
  concurrency: Number(env.RELAY_CONCURRENCY),
  publishTimeoutMs: Number(env.RELAY_TIMEOUT_MS),
  ...(env.RELAY_DESTINATION ? { destination: env.RELAY_DESTINATION } : {}),
});
