// Reads the batches that a relay sends next.

import { randomUUID } from "node:crypto";

import type { SqlClient } from "../sql/types.js";
import { type Batch, toBatches } from "./batch.js";
import { type Content, type Entry, type Rows, withRows } from "./rows.js";
import type { Scan } from "./scan.js";
import type { Sender } from "./sender.js";

/**
 * Takes a page from each scan, and returns the batches to send. No crash or synchronous failover
 * can lose their transactions any more. The client must be closed after an error.
 */
export async function readBatches(client: SqlClient, rows: Rows, scans: Scan[], sender: Sender): Promise<Batch[]> {
  await client.query(`BEGIN ISOLATION LEVEL READ COMMITTED; ${rows.sql("configure")}`);
  const candidates: Batch<Entry>[] = [];
  for (const scan of scans) candidates.push(...toBatches(scan, await scan.read(client, sender.busyRows)));
  const batches = await load(client, rows, sender.choose(candidates));
  if (batches.length > 0) {
    // A write makes the commit wait until the standby has all that was read.
    const barrier = [randomUUID()];
    await client.query(rows.sql("register"), barrier);
    await client.query(rows.sql("unregister"), barrier);
  }
  await client.query("COMMIT");
  return batches;
}

/** Completes the rows, and leaves out those that another relay or an operator has deleted. */
async function load(client: SqlClient, rows: Rows, batches: Batch<Entry>[]): Promise<Batch[]> {
  if (batches.length === 0) return [];
  const entries = batches.flatMap((batch) => batch.rows);
  const loaded = (await client.query(withRows(rows.sql("load"), entries))).rows as Content[];
  const contents = new Map(loaded.map((content) => [content.id, content]));
  const now = performance.now();
  return batches.flatMap((batch) => {
    const [first, ...rest] = batch.rows.flatMap((entry) => {
      const content = contents.get(entry.id);
      return content ? Object.assign(entry, content, { addedAt: now - Math.max(Number(content.age_ms), 0) }) : [];
    });
    return first ? { ...batch, rows: [first, ...rest] } : [];
  });
}
