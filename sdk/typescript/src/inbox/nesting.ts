// Keeps the errors of a nested call from settling the outer message.

import { Declined, HandlerError, type KvonceError } from "../core/errors.js";

/** Orders the starts of functions and the handling of their errors. */
let sequence = 0;
const handledAt = new WeakMap<Error, number>();

/** Tells the errors of a function that starts now from those of the calls that it makes. */
export class Nesting {
  readonly #startedAt = ++sequence;

  isNested(error: Error): boolean {
    return (handledAt.get(error) ?? 0) > this.#startedAt;
  }
}

/** Records that the error comes out of a call, so that it speaks only for that call's message. */
export function markHandled<E>(error: E): E {
  if (error instanceof Error) handledAt.set(error, ++sequence);
  return error;
}

/** Replaces an error on which the caller would act as if it described the outer message. */
export function handlerError(cause: KvonceError | Declined): HandlerError {
  const text = cause instanceof Declined ? "a nested call was declined" : cause.message;
  return new HandlerError(`the function failed: ${text}`, { code: "HANDLER_FAILED", outcome: "unknown", cause });
}
