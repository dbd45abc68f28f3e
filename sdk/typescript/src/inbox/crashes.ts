// Decides whether a crash of this process would be the fault of one message.

import { InvalidArgumentError } from "../core/errors.js";

const calls = new Set<{ hasLimit: boolean }>();
let warned = false;

/** Runs a call of `once`, and tells it whether to claim that it runs alone. */
export async function inFlight<T>(hasLimit: boolean, run: (alone: boolean) => Promise<T>): Promise<T> {
  const alone = hasLimit && isAlone();
  const call = { hasLimit };
  calls.add(call);
  try {
    return await run(alone);
  } finally {
    calls.delete(call);
  }
}

function isAlone(): boolean {
  // A running call with maxCrashes would be blamed if this message crashed the process.
  if ([...calls].some((other) => other.hasLimit)) {
    const text = "maxCrashes requires that the process runs one message at a time; use more processes, or remove it";
    throw new InvalidArgumentError(text, { code: "INVALID_OPTION", outcome: "not_applied" });
  }
  if (calls.size > 0 && !warned) {
    warned = true;
    const text = "maxCrashes does not count a crash while the process runs another call of once()";
    process.emitWarning(text, "KvonceWarning");
  }
  return calls.size === 0;
}
