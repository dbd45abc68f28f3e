// Fails the manual's handler after its change, depending on the payment's ID.
import { existsSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { GiveUp, RetryLater } from "kvonce";

export const LEASE_MS = process.env.HOLD ? 600_000 : 5000;

export async function injectFault(message) {
  const payment = message.json().id;
  if (payment === "held" && process.env.HOLD) {
    writeFileSync("holding", "");
    while (!existsSync("released")) await sleep(100);
    throw new RetryLater("the worker can have it");
  }
  if (payment === "kills" && !existsSync("killed")) {
    writeFileSync("killed", "");
    process.kill(process.pid, "SIGKILL");
  }
  if (payment === "poison") throw new Error("a bug in the handler");
  if (payment === "rejected" && !existsSync("fixed")) throw new GiveUp("no such account");
}
