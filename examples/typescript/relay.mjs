// Publishes events to an HTTP service. See docs/sql/typescript.md.
import { SqlOutbox } from "kvonce";
import pg from "pg";
import { withParking } from "./parking.mjs";

async function publish({ topic, body, allHeaders }, signal) {
  // fetch sends each character of a header as one byte. allHeaders includes Idempotency-Key.
  const headers = Object.entries(allHeaders).map(([name, value]) => [name, Buffer.from(value).toString("latin1")]);
  const url = `${process.env.STATEMENTS_URL}/${topic}`;
  const response = await fetch(url, { method: "POST", body, headers, signal, redirect: "error" });
  const text = await response.text();
  if (!response.ok) throw new Error(`status ${response.status}: ${text}`);
}

const pool = new pg.Pool({ connectionTimeoutMillis: 10_000 });
const stop = new AbortController();
process.once("SIGTERM", () => stop.abort());
const outbox = new SqlOutbox("postgres", "accounts-to-statements");
await outbox.relay(pool, withParking(publish), { destination: "statements service", signal: stop.signal });
await pool.end();
