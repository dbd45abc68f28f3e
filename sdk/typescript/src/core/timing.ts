// Timers and cancellation. Every timer is cleared when its wait ends, so none outlives a call.

import { setImmediate } from "node:timers/promises";

/** setTimeout fires immediately if its delay is longer than this. */
const MAX_TIMER_MS = 2 ** 31 - 1;

/**
 * Calls back at a time on the performance.now() clock, never early. Returns a function that
 * cancels.
 */
export function atTime(time: number, callback: () => void): () => void {
  const arm = () => setTimeout(fire, Math.min(Math.max(Math.ceil(time - performance.now()), 0), MAX_TIMER_MS));
  const fire = (): void => {
    if (performance.now() >= time) callback();
    else timer = arm();
  };
  let timer = arm();
  return () => {
    clearTimeout(timer);
  };
}

const abortCallbacks = new WeakMap<AbortSignal, Set<() => void>>();

/**
 * Calls back when the signal aborts, or now if it has. Returns a function that cancels. All calls
 * share one listener per signal, because Node warns of a leak from the eleventh listener on.
 */
export function onAbort(signal: AbortSignal | undefined, callback: () => void): () => void {
  if (signal?.aborted) callback();
  if (!signal || signal.aborted) return () => undefined;
  const callbacks = abortCallbacks.get(signal) ?? listenTo(signal);
  callbacks.add(callback);
  return () => callbacks.delete(callback);
}

function listenTo(signal: AbortSignal): Set<() => void> {
  const callbacks = new Set<() => void>();
  abortCallbacks.set(signal, callbacks);
  signal.addEventListener("abort", () => {
    for (const callback of callbacks) callback();
  });
  return callbacks;
}

/** Calls back at the deadline or when the signal aborts. Returns a function that cancels both. */
export function onDeadlineOrAbort(deadline: number, signal: AbortSignal | undefined, callback: () => void): () => void {
  const clearTimer = atTime(deadline, callback);
  const stopListening = onAbort(signal, callback);
  return () => {
    clearTimer();
    stopListening();
  };
}

/** Waits until a time on the performance.now() clock, or until the signal aborts. */
export async function sleepUntil(time: number, signal: AbortSignal | undefined): Promise<void> {
  let cancel: (() => void) | undefined;
  await new Promise<void>((resolve) => (cancel = onDeadlineOrAbort(time, signal, resolve)));
  cancel?.();
}

/** Returns the timeout of a call that must end by the deadline. */
export function msUntil(deadline: number): number {
  return Math.max(Math.ceil(deadline - performance.now()), 1);
}

/** Waits for the promise, but returns undefined at the deadline or when the signal aborts. */
export async function settleBy<T>(promise: Promise<T>, deadline: number, signal?: AbortSignal): Promise<T | undefined> {
  let cancel: (() => void) | undefined;
  const over = new Promise<void>((resolve) => (cancel = onDeadlineOrAbort(deadline, signal, resolve)));
  return Promise.race([promise, over.then(() => undefined)]).finally(cancel);
}

/**
 * Like `settleBy`, for a timeout that measures a server's silence. Nothing is read while the event
 * loop is blocked, so this waits in steps, and a block of any length uses up only one.
 */
export async function settleWithin<T>(promise: Promise<T>, ms: number, signal?: AbortSignal): Promise<T | undefined> {
  const stepMs = Math.min(ms / 4, 1000);
  for (let leftMs = ms; leftMs > 0 && !signal?.aborted; leftMs -= stepMs) {
    const value = await settleBy(promise, performance.now() + Math.min(leftMs, stepMs), signal);
    if (value !== undefined) return value;
  }
  return Promise.race([promise, setImmediate(undefined)]); // Node runs due timers before it reads sockets.
}

/** Returns the end of an exponentially growing, jittered delay, or the deadline if earlier. */
export function backOffEnd(round: number, deadline: number): number {
  const delayMs = Math.min(20 * 2 ** round, 500) * (0.5 + Math.random() / 2);
  return Math.min(performance.now() + delayMs, deadline);
}

export function backOff(round: number, deadline: number, signal: AbortSignal | undefined): Promise<void> {
  return sleepUntil(backOffEnd(round, deadline), signal);
}
