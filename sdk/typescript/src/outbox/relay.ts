// A relay's rounds, lease and warnings. client/sqloutbox/DESIGN.md explains the steps.

import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import { hostname } from "node:os";

import { AuthError, invalid, InvalidArgumentError, messageOf } from "../core/errors.js";
import { onAbort, settleBy } from "../core/timing.js";
import { queryNumber, queryRow, sqlState } from "../sql/client.js";
import { explained, misconfigured } from "../sql/tables.js";
import type { SqlClient, SqlPool } from "../sql/types.js";
import type { Failure } from "./attempt.js";
import { MAX_NAME_BYTES } from "./event.js";
import { readBatches } from "./reader.js";
import { type Rows, type Statement, withRows } from "./rows.js";
import { Scan } from "./scan.js";
import { OtherSchemas } from "./schemas.js";
import { Results, type Sender } from "./sender.js";

/** As in the statement "lease". */
const LEASE_MS = 5000;
const RENEW_MS = 1000;
const DATABASE_TIMEOUT_MS = 20_000;
const GRACE_MS = 5000;
/** How long a relay may have only failures before another one can take its lease. */
const OFFER_MS = 10_000;
/** Separates warnings of one kind. It is also the age at which an event is late. */
const WARN_MS = 15_000;
const WAITING = "the relay is waiting for the database; check its connections, locks and standby";
const UNINDEXED = "an outbox index is missing or invalid, so one backlog can delay other events; create it with";
const ANOTHER_DESTINATION =
  "the active relay publishes this outbox's events to another destination; " +
  "give each service and destination its own outbox name";

export class Relay {
  readonly #owner: string;
  readonly #lastTime = new Map<string, number>();
  readonly #others = new OtherSchemas();
  readonly #unrecorded = new Results();
  #scans: Scan[] = [];
  #indexed: boolean | undefined;
  #checked = false;
  #idsChecked = false;
  #leased = false;
  #renewedAt = -Infinity;
  #timeoutMs = DATABASE_TIMEOUT_MS;

  constructor(
    private readonly pool: SqlPool,
    private readonly rows: Rows,
    private readonly sender: Sender,
    private readonly pollIntervalMs: number,
    private readonly destination: string,
    private readonly signal: AbortSignal | undefined,
  ) {
    const name = `${hostname().replaceAll(" ", "-")}:${process.pid}:${randomBytes(4).toString("hex")}`;
    this.#owner = destination ? `${name} ${destination}` : name;
  }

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
          const remedy = sqlState(error) === "0A000" && (await this.#remedy("check_local"));
          if (remedy) throw misconfigured(`${remedy}: ${messageOf(error)}`, error);
          this.#lastTime.delete("index");
          if (this.#isDue("database")) this.#warn(`${WAITING}: ${messageOf(error)}`);
        }
        if (pause > 0) await this.sender.wait(performance.now() + pause, this.signal);
      }
    } finally {
      await this.#finish();
      this.pool.off("error", ignore);
    }
  }

  /** Records results and starts more batches. Returns how long to wait before the next round. */
  async #round(): Promise<number> {
    if (!this.#checked) await this.#call((client) => this.rows.check(client));
    this.#checked = true;
    await this.#record();
    await this.#renew();
    if (!this.#leased) return RENEW_MS;
    if (this.#isDue("index")) await this.#checkIndex();
    if (!this.#idsChecked) await this.#checkIds();
    if (this.#isDue("status")) {
      this.sender.forgetUnusedTopics();
      const status = { ...(await this.#call((db) => this.rows.status(db))), publishing: this.sender.running };
      if (status.oldestAgeMs > WARN_MS) this.#warn(`the outbox is behind: ${JSON.stringify(status)}`);
      await this.#call((client) => this.#others.warnOfUnrelayed(client, this.rows)).catch(ignore);
    }
    const scans = this.sender.usable(this.#scans).filter((scan) => !scan.isCoolingDown());
    if (scans.length > 0) {
      const batches = await this.#call((client) => readBatches(client, this.rows, scans, this.sender));
      await this.#renew(); // After a slow read, the lease would have expired before every send.
      this.sender.send(batches);
    }
    return this.sender.usable(this.#scans).some((scan) => scan.hasMore()) ? 0 : this.pollIntervalMs;
  }

  /** Chooses the scans. An operator can create or drop the index while the relay runs. */
  async #checkIndex(): Promise<void> {
    const indexed = (await this.#call((client) => queryNumber(client, this.rows.sql("has_index")))) > 0;
    if (indexed === this.#indexed) return;
    this.#indexed = indexed;
    const kinds: Scan["kind"][] = indexed ? ["due", "unordered", "keys"] : ["due", "oldest"];
    this.#scans = kinds.map((kind) => new Scan(kind, this.rows));
    if (!indexed) this.#warn(`${UNINDEXED}: ${this.rows.sql("create_index")}`);
  }

  /** Must precede the first read, because only waiting events show that a sequence is behind. */
  async #checkIds(): Promise<void> {
    this.#idsChecked = true;
    const remedy = await this.#remedy("check_ids");
    if (remedy) this.#warn(`its IDs may not increase, which reorders events: ${remedy}`);
  }

  /** Returns "" if the check finds nothing or cannot run. */
  async #remedy(check: Statement): Promise<string> {
    const [remedy] = await this.#call((client) => queryRow(client, this.rows.sql(check))).catch(() => [""]);
    return String(remedy);
  }

  /**
   * Stores the results, and then releases the batches that have ended. After an error, the next
   * call continues.
   */
  async #record(): Promise<void> {
    const results = this.#unrecorded;
    this.sender.moveResultsTo(results);
    const { confirmed, failed } = results;
    if (confirmed.length > 0) await this.#call((client) => client.query(withRows(this.rows.sql("delete"), confirmed)));
    confirmed.length = 0;
    for (; failed[0]; failed.shift()) await this.#recordFailure(failed[0]);
    this.sender.release(results);
  }

  async #recordFailure(failure: Failure): Promise<void> {
    const parkedName = `${this.rows.name}/parked`;
    if (failure.parked && Buffer.byteLength(parkedName) > MAX_NAME_BYTES) {
      failure.parked = false;
      failure.error = `the outbox's name is too long to park an event: ${failure.error}`;
    }
    const { error, row } = failure;
    const { id, created_at, event_key: key, topic, order_key: orderKey } = row;
    const failures = Number(row.failures);
    const details = JSON.stringify({ id: String(id), key, topic, orderKey, failures: failures + 1, error });
    failure.error = error.replace(/\P{ASCII}/gu, "?"); // for a retry, in case the encoding is rejected
    if (failure.parked) {
      await this.#execute("park", parkedName, error, id, created_at);
      this.#warn(`parked an event, because the publisher gave up; its order key continues: ${details}`);
      return;
    }
    if (this.#isDue("failure")) {
      this.#warn(`failed to publish an event; it is retried, and blocks its order key: ${details}`);
    }
    const delayMs = Math.min(1000 * 2 ** failures, 30_000) * (0.5 + Math.random() / 2);
    await this.#execute("fail", Math.round(delayMs), error, id, created_at);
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
    this.sender.leasedUntil = this.#leased ? this.#renewedAt + LEASE_MS : -Infinity;
    if (this.#leased) return;
    this.#lastTime.delete("index");
    if (this.destination) await this.#warnOfAnotherDestination();
  }

  async #warnOfAnotherDestination(): Promise<void> {
    const { rows } = await this.#call((client) => client.query(this.rows.sql("owner"), [this.rows.name]));
    const [activeRelay, ...words] = (rows as { owner: string }[])[0]?.owner.split(" ") ?? [];
    const active = words.join(" ");
    if (!active || active === this.destination || !this.#isDue("destination")) return;
    this.#warn(`${ANOTHER_DESTINATION}: ${activeRelay ?? ""} publishes to "${active}", not to "${this.destination}"`);
  }

  /** Lets another relay continue at once, and without duplicates if all attempts end in time. */
  async #finish(): Promise<void> {
    this.sender.leasedUntil = -Infinity;
    const deadline = performance.now() + GRACE_MS;
    while (this.sender.running > 0 && performance.now() < deadline) await this.sender.wait(deadline);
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
    // Counting the steps keeps a blocked event loop from using up the timeout.
    for (let waited = RENEW_MS; !(await settleBy(ended, performance.now() + RENEW_MS)); waited += RENEW_MS) {
      const problem = `no response for ${Math.round(waited / 1000)} s`;
      if (waited >= GRACE_MS && this.#isDue("database")) this.#warn(`${WAITING}: ${problem}`);
      if (waited >= (this.signal?.aborted ? GRACE_MS : this.#timeoutMs)) {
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
