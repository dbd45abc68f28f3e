// Reads the chains that a relay sends next.

import { randomUUID } from "node:crypto";

import type { SqlClient } from "../sql/types.js";
import { type Chain, toChains } from "./chain.js";
import { type Content, type Entry, type Rows, withRows } from "./rows.js";
import type { Sender } from "./sender.js";
import type { Walk } from "./walk.js";

/**
 * Takes a page from each walk, and returns the chains to send. No crash or synchronous failover can
 * lose their transactions any more. The client must be closed after an error.
 */
export async function readChains(client: SqlClient, rows: Rows, walks: Walk[], sender: Sender): Promise<Chain[]> {
  await client.query(`BEGIN ISOLATION LEVEL READ COMMITTED; ${rows.sql("configure")}`);
  const candidates: Chain<Entry>[] = [];
  for (const walk of walks) candidates.push(...toChains(walk, await walk.read(client, sender.busyRows)));
  const chains = await load(client, rows, sender.choose(candidates));
  if (chains.length > 0) {
    // A write makes the commit wait until the standby has all that was read.
    const barrier = [randomUUID()];
    await client.query(rows.sql("register"), barrier);
    await client.query(rows.sql("unregister"), barrier);
  }
  await client.query("COMMIT");
  return chains;
}

/** Completes the rows, and leaves out those that another relay or an operator has deleted. */
async function load(client: SqlClient, rows: Rows, chains: Chain<Entry>[]): Promise<Chain[]> {
  if (chains.length === 0) return [];
  const entries = chains.flatMap((chain) => chain.rows);
  const loaded = (await client.query(withRows(rows.sql("load"), entries))).rows as Content[];
  const contents = new Map(loaded.map((content) => [content.id, content]));
  const now = performance.now();
  return chains.flatMap((chain) => {
    const [first, ...rest] = chain.rows.flatMap((entry) => {
      const content = contents.get(entry.id);
      return content ? Object.assign(entry, content, { addedAt: now - Math.max(Number(content.age_ms), 0) }) : [];
    });
    return first ? { ...chain, rows: [first, ...rest] } : [];
  });
}
