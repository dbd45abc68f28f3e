// A relay's rounds, lease and warnings. client/sqloutbox/DESIGN.md explains the steps.

import { randomBytes } from "node:crypto";
import { hostname } from "node:os";

import { AuthError, invalid, InvalidArgumentError, messageOf } from "./errors.js";
import type { Rows, Statement } from "./outboxrows.js";
import { OtherSchemas } from "./outboxschemas.js";
import type { Sender } from "./outboxsender.js";
import type { SqlClient, SqlPool } from "./sqlclient.js";
import { explained } from "./sqltables.js";
import { onAbort, settleBy } from "./timing.js";

/** The lease lasts 5 seconds; see the statement "lease". */
const RENEW_MS = 1000;
const DATABASE_TIMEOUT_MS = 20_000;
const GRACE_MS = 5000;
/** How long a relay may have only failures before another one can take its lease. */
const OFFER_MS = 10_000;
/** Separates warnings of one kind. It is also the age at which an event is late. */
const WARN_MS = 15_000;
const WAITING = "the relay is waiting for the database; check its connections, locks and standby";

export class Relay {
  readonly #owner = `${hostname()}:${process.pid}:${randomBytes(4).toString("hex")}`;
  readonly #lastTime = new Map<string, number>();
  readonly #others = new OtherSchemas();
  #checked = false;
  #leased = false;
  #renewedAt = -Infinity;
  #timeoutMs = DATABASE_TIMEOUT_MS;

  constructor(
    private readonly pool: SqlPool,
    private readonly rows: Rows,
    private readonly sender: Sender,
    private readonly pollIntervalMs: number,
    private readonly signal: AbortSignal | undefined,
  ) {}

  async run(): Promise<void> {
    this.pool.on("error", ignore);
    try {
      while (!this.signal?.aborted) {
        let pause = RENEW_MS;
        try {
          pause = await this.#round();
          this.#timeoutMs = DATABASE_TIMEOUT_MS;
        } catch (error) {
          if (error instanceof InvalidArgumentError || error instanceof AuthError) throw error;
          if (this.#isDue("database")) this.#warn(`${WAITING}: ${messageOf(error)}`);
        }
        if (pause > 0) await this.sender.wait(performance.now() + pause, this.signal);
      }
    } finally {
      await this.#finish();
      this.pool.off("error", ignore);
    }
  }

  /** Publishes one batch, and returns how long to wait before the next one. */
  async #round(): Promise<number> {
    if (!this.#checked) await this.#call((client) => this.rows.check(client));
    this.#checked = true;
    await this.#record();
    await this.#renew();
    if (!this.#leased) return RENEW_MS;
    if (this.#isDue("status")) {
      const status = { ...(await this.#call((db) => this.rows.status(db))), publishing: this.sender.running.size };
      if (status.oldestAgeMs > WARN_MS) this.#warn(`the outbox is behind: ${JSON.stringify(status)}`);
      await this.#call((client) => this.#others.warnOfUnrelayed(client, this.rows)).catch(ignore);
    }
    const start = performance.now();
    const batch = await this.#call((client) => this.rows.read(client, this.sender.roomForRetries()));
    // A read is slow if it passes many blocked events, and must not keep the database busy then.
    const pause = Math.min(Math.max(this.pollIntervalMs, 4 * (performance.now() - start)), RENEW_MS);
    await this.sender.send(batch, this.signal);
    return this.sender.confirmed.length > 0 ? 0 : pause;
  }

  /** Stores the results, and hides running attempts, and so their order keys, from the next read. */
  async #record(): Promise<void> {
    this.sender.collect();
    const { confirmed, failed, running } = this.sender;
    if (confirmed.length > 0) await this.#call((client) => this.rows.executeFor(client, "delete", confirmed));
    this.sender.confirmed = [];
    for (const row of [...failed]) {
      const { id, created_at, failures, event_key: key, order_key: orderKey, error } = row;
      if (this.#isDue("failure")) {
        const details = JSON.stringify({ id: String(id), key, orderKey, failures: Number(failures) + 1, error });
        this.#warn(`failed to publish an event; it is retried, and blocks its order key: ${details}`);
      }
      const delayMs = Math.min(1000 * 2 ** Number(failures), 30_000) * (0.5 + Math.random() / 2);
      row.error = (error ?? "").replace(/\P{ASCII}/gu, "?"); // for a retry, in case the encoding is rejected
      await this.#execute("fail", Math.round(delayMs), error, id, created_at);
      failed.shift();
    }
    if (running.size > 0) await this.#call((client) => this.rows.executeFor(client, "hold", [...running]));
  }

  /** Takes or extends the lease, which only prevents duplicates. Order does not depend on it. */
  async #renew(): Promise<void> {
    if (performance.now() - this.#renewedAt < RENEW_MS) return;
    if (!this.#leased) {
      this.sender.failingSince = Infinity;
      await this.#execute("register", this.rows.name);
    }
    const failing = performance.now() - this.sender.failingSince > OFFER_MS;
    this.#leased = (await this.#execute("lease", this.#owner, Number(failing), this.rows.name, this.#owner)) > 0;
    this.#renewedAt = performance.now();
  }

  /** Lets another relay continue at once, and without duplicates if all attempts end in time. */
  async #finish(): Promise<void> {
    const deadline = performance.now() + GRACE_MS;
    while (this.sender.running.size > 0 && performance.now() < deadline) await this.sender.wait(deadline);
    try {
      await this.#record();
      if (this.#leased) await this.#execute("release", this.rows.name, this.#owner);
    } catch (error) {
      this.#warn(`the relay did not stop cleanly, so events may repeat: ${messageOf(error)}`);
    }
    this.sender.close();
  }

  async #execute(name: Statement, ...values: unknown[]): Promise<number> {
    return (await this.#call((client) => client.query(this.rows.sql(name), values))).rowCount ?? 0;
  }

  /** Runs `work` on a client of the pool, with a timeout. */
  async #call<T>(work: (client: SqlClient) => Promise<T>): Promise<T> {
    if (this.pool.ending) throw invalid("the pool has ended; abort and await the relay first");
    const abandon = new AbortController();
    const call = explained("the relay cannot use its tables", withClient(this.pool, work, abandon.signal));
    const ended = call.then(() => true);
    const start = performance.now();
    while (!(await settleBy(ended, performance.now() + RENEW_MS))) {
      const waited = performance.now() - start;
      const problem = `no response for ${Math.round(waited / 1000)} s`;
      if (waited > GRACE_MS && this.#isDue("database")) this.#warn(`${WAITING}: ${problem}`);
      if (waited > (this.signal?.aborted ? GRACE_MS : this.#timeoutMs)) {
        // A server that waits for a lock keeps the closed connection, and must not run out of them.
        this.#timeoutMs = Math.min(2 * this.#timeoutMs, 16 * DATABASE_TIMEOUT_MS);
        abandon.abort();
        throw new Error(problem);
      }
    }
    return call;
  }

  #warn(text: string): void {
    process.emitWarning(`outbox "${this.rows.name}": ${text}`, "KvonceWarning");
  }

  #isDue(name: string): boolean {
    if (performance.now() - (this.#lastTime.get(name) ?? -Infinity) < WARN_MS) return false;
    this.#lastTime.set(name, performance.now());
    return true;
  }
}

/** Closes the client after any error, because it may be in a transaction or connected to a standby. */
async function withClient<T>(pool: SqlPool, work: (client: SqlClient) => Promise<T>, signal: AbortSignal): Promise<T> {
  const client = await pool.connect();
  client.on("error", ignore);
  try {
    signal.throwIfAborted();
    const result = await Promise.race([work(client), new Promise<never>((_, reject) => onAbort(signal, reject))]);
    client.off("error", ignore);
    client.release();
    return result;
  } catch (error) {
    client.release(true);
    throw error;
  }
}

function ignore(): void {
  // Without a listener, a lost connection would end the process. The next query reports an outage.
}
