// Gives back the grant that an unanswered begin may acquire, even after `once` has failed.

import { KvonceError } from "../core/errors.js";
import type { Limits } from "../store/request.js";
import type { InboxMessage } from "./message.js";

const PAUSE_MS = 500;
/** A busy cluster would respond to no shorter call. A longer one would delay the process's exit. */
const BACKGROUND: Limits = { timeoutMs: 10_000 };
/** The default lease. A shorter one may start only after a stall. */
const MIN_PERIOD_MS = 60_000;
const MAX_IN_BACKGROUND = 100;

/** The orphans that each client is giving back in the background. */
const inBackground = new WeakMap<object, Set<Orphan>>();

/**
 * Left to expire, the grant would make the message uncertain. Repeating begin with the same owner
 * reveals its fencing token. No function ever runs under that owner, so "not sent" is always true.
 */
export class Orphan {
  readonly #message: InboxMessage;
  readonly #owner: string;
  #fence: bigint | undefined;

  constructor(message: InboxMessage, owner: string) {
    this.#message = message;
    this.#owner = owner;
  }

  /** Reports "absent" if the owner now holds no grant, and "unknown" if another try could help. */
  async giveBack(limits: Limits, { urgent = false } = {}): Promise<"absent" | "rejected" | "unknown"> {
    try {
      if (this.#fence === undefined) {
        const decision = await this.#message.begin(this.#owner, limits, { urgent });
        if (decision.status === "completed") return "absent";
        this.#fence = decision.fence;
      }
      await this.#message.abandon(this.#fence, true, undefined, limits);
      this.#fence = undefined;
      return "absent";
    } catch (error) {
      if (!(error instanceof KvonceError) || !isFinal(error)) return "unknown";
      this.#fence = undefined;
      return error.code === "IN_PROGRESS" ? "absent" : "rejected";
    }
  }

  /** Keeps trying for the duration of the lease, without keeping the process alive. */
  async giveBackLater(client: object, leaseMs = 0): Promise<void> {
    const orphans = inBackground.get(client) ?? new Set();
    if (orphans.size >= MAX_IN_BACKGROUND) return;
    inBackground.set(client, orphans.add(this));
    const deadline = performance.now() + Math.max(leaseMs, MIN_PERIOD_MS);
    // A node that resumes may apply a queued begin just after the first response.
    for (let responses = 0; responses < 2 && performance.now() < deadline; ) {
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS).unref());
      if ((await this.giveBack(BACKGROUND)) !== "unknown") responses++;
    }
    orphans.delete(this);
  }
}

/** Whether the cluster reported the state of the message, which a retry would not change. */
function isFinal({ status, code }: KvonceError): boolean {
  return status === 409 || status === 422 || code === "UNKNOWN_STATUS";
}
