// Keeps one connection of a pool from the handlers' transactions. If they held them all, handlers that
// also use the pool itself would wait for each other.

import { AsyncLocalStorage } from "node:async_hooks";

import { errorFor } from "../core/errors.js";
import { Limiter } from "../core/limiter.js";
import { poolLimitsOf } from "./pool-limits.js";
import { warnIfSlow } from "./tables.js";
import type { Transactions, Work } from "./transactions.js";

/** One slot for each connection of a pool but the last. */
class Slots {
  readonly #limiter: Limiter;
  /** The transactions that have a slot or wait for one. */
  #demand = 0;

  constructor(private readonly count: number) {
    this.#limiter = new Limiter(count);
  }

  get areTaken(): boolean {
    return this.#demand >= this.count;
  }

  async take(timeoutMs: number, signal: AbortSignal | undefined): Promise<void> {
    const mustWait = this.areTaken;
    this.#demand++;
    const acquiring = this.#limiter.acquire(performance.now() + timeoutMs, signal);
    if (await (mustWait ? warnIfSlow(acquiring) : acquiring)) return;
    this.#demand--;
    const text =
      `the transaction did not begin, because ${this.count} others hold all but the last connection of the pool; ` +
      "enlarge the pool, or lower the concurrency";
    throw errorFor(text, { code: "UNAVAILABLE", outcome: "not_applied" });
  }

  release(): void {
    this.#demand--;
    this.#limiter.release();
  }
}

interface Need {
  slots: Slots;
  timeoutMs: number;
}

/** A transaction's hold on a slot. */
class Claim {
  slots: Slots | undefined;

  async take({ slots, timeoutMs }: Need, signal: AbortSignal | undefined): Promise<void> {
    await slots.take(timeoutMs, signal);
    this.slots = slots;
  }

  release(): void {
    this.slots?.release();
    this.slots = undefined;
  }
}

const slotsByPool = new WeakMap<object, Slots>();
/** The claims of the transactions that the current code runs within. */
const enclosingClaims = new AsyncLocalStorage<Claim[]>();

/** Returns the slots of a database's or a transaction's pool, if the current code needs one. */
function findNeed(db: unknown): Need | undefined {
  const limits = poolLimitsOf(db);
  if (!limits || !Number.isInteger(limits.size) || limits.size < 2) return undefined;
  const slots = slotsByPool.get(limits.pool) ?? new Slots(limits.size - 1);
  slotsByPool.set(limits.pool, slots);
  // The free connection is meant for a handler's own transactions too.
  const hasSlot = enclosingClaims.getStore()?.some((claim) => claim.slots === slots);
  return hasSlot ? undefined : { slots, timeoutMs: limits.timeoutMs };
}

/** Runs transactions only while they leave a connection free. `db` is what they begin on. */
export class LimitedTransactions<C> implements Transactions<C> {
  constructor(
    private readonly transactions: Transactions<C>,
    private readonly db: unknown,
  ) {}

  async run<T>(work: Work<C, T>, signal?: AbortSignal): Promise<T> {
    const claim = new Claim();
    const enclosing = enclosingClaims.getStore()?.filter(({ slots }) => slots) ?? [];
    try {
      return await enclosingClaims.run([...enclosing, claim], () => this.#runWithSlot(claim, work, signal));
    } finally {
      claim.release();
    }
  }

  async #runWithSlot<T>(claim: Claim, work: Work<C, T>, signal: AbortSignal | undefined): Promise<T> {
    const need = findNeed(this.db);
    if (!need) return this.#runOnUnknownPool(claim, work, signal);
    await claim.take(need, signal);
    return this.transactions.run(work, signal);
  }

  /**
   * If `db` is a function, only its transaction shows the pool. Waiting there could hold the last
   * connection, so that transaction ends without any work, and another one follows the wait.
   */
  async #runOnUnknownPool<T>(claim: Claim, work: Work<C, T>, signal: AbortSignal | undefined): Promise<T> {
    const outcome = await this.transactions.run<{ need: Need } | { result: T }>(async (open) => {
      const need = claim.slots ? undefined : findNeed(open.transaction); // The function may retry its transaction.
      if (need?.slots.areTaken) return { need };
      if (need) await claim.take(need, signal);
      return { result: await work(open) };
    }, signal);
    if ("result" in outcome) return outcome.result;
    await claim.take(outcome.need, signal);
    return this.transactions.run(work, signal);
  }
}
