// Holds locks for TestHeldLocks. For each line of input, it prints how many it acquired and lost.

import { createInterface } from "node:readline";

import { Client } from "kvonce";

const { ENDPOINTS, TOKEN, LOCKS } = process.env;
const session = new Client({ endpoints: ENDPOINTS.split(","), token: TOKEN }).session();
const locks = [];
const deadline = performance.now() + 20_000;
try {
  while (locks.length < Number(LOCKS) && performance.now() < deadline) {
    locks.push(await session.lock(`lock-${locks.length}`, { waitMs: 10_000 }));
  }
} catch (error) {
  console.error(error.message);
}
createInterface({ input: process.stdin })
  .on("line", () => console.log(`${locks.length} ${locks.filter((lock) => lock.signal.aborted).length}`))
  .on("close", () => process.exit());
