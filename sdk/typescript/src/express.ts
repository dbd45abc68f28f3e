// Idempotency-Key middleware for Express, with the rules of Go's client/idempotent.

import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import type { IncomingMessage, ServerResponse } from "node:http";

import { Client } from "./client.js";
import { type Data, toBytes, toKey } from "./core/bytes.js";
import {
  ConflictError,
  InProgressError,
  invalid,
  KvonceError,
  messageOf,
  NotSent,
  ResultUnavailableError,
} from "./core/errors.js";
import { parseObject, readString } from "./core/json.js";
import { onAbort } from "./core/timing.js";
import {
  checkBoolean,
  checkDurationOrZero,
  checkFields,
  checkFunction,
  checkLease,
  optional,
  typeName,
} from "./core/validate.js";
import { UNSET } from "./inbox/key-check.js";
import { Digest, PrivateKey } from "./inbox/message.js";
import { type Attempt, stopRenewing } from "./inbox/once.js";
import { BufferedResponse, readBody } from "./middleware/buffer.js";
import { isRespelled, isUncaughtError } from "./middleware/mistakes.js";
import { customMessageKey, idempotencyKey, identity, messageKey, placeholderIn } from "./middleware/request-identity.js";
import {
  empty,
  exceeds,
  gone,
  type HttpResponse,
  Problem,
  record,
  rejection,
  render,
  replay,
} from "./middleware/stored-response.js";
import { Wait } from "./middleware/wait.js";

export type { Problem };

/**
 * The principal of a public endpoint. All callers with this principal share their keys, so one who
 * repeats another's key and request gets that caller's response.
 */
export const ANONYMOUS = "\x00anonymous";

export interface IdempotencyOptions<Req extends IncomingMessage = IncomingMessage> {
  client: Client;
  /** The inbox consumer that all instances of the service share. */
  service: string;
  /**
   * Returns the authenticated caller. Callers with the same principal share keys and can receive
   * each other's responses. For a public endpoint or a webhook, return `ANONYMOUS`. An empty string
   * is an error.
   */
  principal: (req: Req) => string | Promise<string>;
  /**
   * Returns the key to use instead of the Idempotency-Key header, such as a webhook's ID. With the
   * principal `ANONYMOUS`, a 4xx status other than 402 is then a failure like a 5xx, so respond with
   * 200 to an event that you ignore. Verify a signature in an earlier middleware, or a forged
   * request can claim the key.
   */
  key?: ((req: Req, body: Buffer) => string | undefined) | undefined;
  /** Returns the data that a retry must repeat, instead of the request's content. */
  fingerprint?: ((req: Req, body: Buffer) => Data) | undefined;
  /** The methods that require a key. Default: POST and PATCH. */
  required?: readonly string[] | undefined;
  /** Headers of your own that a retry must repeat. */
  deciding?: readonly string[] | undefined;
  /**
   * A retry may run the handler again after a crash, a status of 408, 425, 429 or 5xx, or a
   * webhook's 4xx.
   */
  rerunnable?: boolean | undefined;
  /** How long a crashed instance blocks the retries of its requests. Default: 10,000. */
  leaseMs?: number | undefined;
  /** How long a retry waits for a running attempt before it gets 409, or 0 for no wait. Default: 2,000. */
  waitMs?: number | undefined;
  /**
   * How long a handler keeps its lease after its caller has disconnected. A retry can then take
   * over. A handler that streams for this long without a caller sees the disconnect. Default: 60,000.
   */
  graceMs?: number | undefined;
  /**
   * Statuses that the application returns only before any side effect, and never for an uncaught
   * error of a later call. They have the effect of `nothingDone`.
   */
  refusals?: readonly number[] | undefined;
  /** The largest body of a request that has a key, in bytes. Default: 8 MiB. */
  maxRequest?: number | undefined;
  /** The largest body that is stored. The retries of a larger one get 410. Default: 256 KiB. */
  maxResponse?: number | undefined;
  /** Returns the JSON body for one of the middleware's own errors. */
  formatError?: ((problem: Problem) => unknown) | undefined;
}

const OPTIONS = ["client", "service", "principal", "key", "fingerprint", "required", "deciding", "rerunnable"];
const LIMITS = ["leaseMs", "waitMs", "graceMs", "maxRequest", "maxResponse"];
const SAFE_METHODS = ["GET", "HEAD", "OPTIONS", "TRACE"];
// These ask for a retry, so they are not stored. They do not show that the handler did nothing,
// because Express also takes the status from an uncaught error, such as that of a downstream call.
const TRANSIENT_STATUSES = [408, 425, 429];
const BUFFER_BYTES = 8 << 20; // of a response, unless maxResponse is larger
const MAX_GRACE_MS = 2 ** 31 - 1; // the limit of setTimeout
const REFERENCE = "idempotent: see "; // Go's middleware up to 0.10.0 could store a response under another key
const REPLAYED = "Idempotent-Replayed";
const RAW = { encode: (stored: Buffer) => stored, decode: (stored: Uint8Array): Buffer => Buffer.from(stored) };

interface Claim {
  service: string;
  name: PrivateKey;
  rerunnable: boolean;
  refusals: readonly number[];
}

const runs = new WeakMap<IncomingMessage, { attempt: Attempt; nothingDone: boolean }>();
/** The messages under which a request runs, one for each instance of the middleware that it has passed. */
const claims = new WeakMap<IncomingMessage, Claim[]>();

/** Returns the attempt, with the key for downstream systems, if the request has a key. */
export function currentAttempt(req: IncomingMessage): Attempt | undefined {
  return runs.get(req)?.attempt;
}

/**
 * Declares that the request has had no side effects that are unsafe to repeat. Its response is not
 * stored, and a retry runs the handler again. Without a key, it has no effect.
 */
export function nothingDone(req: IncomingMessage): void {
  const run = runs.get(req);
  if (run) run.nothingDone = true;
}

/**
 * Returns middleware that runs each request once, and replays its response to retries. The response
 * is buffered until it is stored, and the handler keeps running if the caller disconnects.
 */
export function idempotent<Req extends IncomingMessage>(
  options: IdempotencyOptions<Req>,
): (req: Req, res: ServerResponse, next: (error?: unknown) => void) => void {
  const settings = settingsOf(options);
  return (req, res, next) => {
    if (SAFE_METHODS.includes(req.method ?? "")) next();
    else new Exchange(settings, req, res, next).serve().catch(next);
  };
}

function settingsOf<Req extends IncomingMessage>(options: IdempotencyOptions<Req>) {
  checkFields("options", options, [...OPTIONS, ...LIMITS, "refusals", "formatError"]);
  if (!(options.client instanceof Client)) throw invalid(`client must be a Client, not ${typeName(options.client)}`);
  checkFunction("principal", options.principal);
  for (const name of ["key", "fingerprint", "formatError"] as const) optional(name, options[name], checkFunction);
  toKey("service", options.service);
  return {
    ...options,
    required: optional("required", options.required, checkNames)?.map((m) => m.toUpperCase()) ?? ["POST", "PATCH"],
    deciding: optional("deciding", options.deciding, checkNames) ?? [],
    rerunnable: optional("rerunnable", options.rerunnable, checkBoolean),
    leaseMs: optional("leaseMs", options.leaseMs, checkLease) ?? 10_000,
    waitMs: optional("waitMs", options.waitMs, checkDurationOrZero) ?? 2000,
    graceMs: optional("graceMs", options.graceMs, checkGrace) ?? 60_000,
    refusals: optional("refusals", options.refusals, checkStatuses) ?? [],
    maxRequest: optional("maxRequest", options.maxRequest, checkSize) ?? 8 << 20,
    maxResponse: optional("maxResponse", options.maxResponse, checkSize) ?? 256 << 10,
    warned: new Set<string>(),
  };
}

function checkNames(name: string, value: unknown): string[] {
  if (Array.isArray(value) && value.every((element) => typeof element === "string")) return value;
  throw invalid(`${name} must be an array of strings`);
}

function checkStatuses(name: string, value: unknown): number[] {
  if (Array.isArray(value) && value.every((element) => typeof element === "number")) return value;
  throw invalid(`${name} must be an array of HTTP statuses`);
}

function checkGrace(name: string, value: unknown): number {
  if (typeof value === "number" && value > 0) return Math.min(value, MAX_GRACE_MS);
  throw invalid(`${name} must be a positive number of milliseconds`);
}

function checkSize(name: string, value: unknown): number {
  if (typeof value === "number" && value > 0) return value;
  throw invalid(`${name} must be a positive number of bytes`);
}

/** One request and its response. */
class Exchange<Req extends IncomingMessage> {
  #body: Buffer = Buffer.alloc(0);
  #label: Uint8Array = Buffer.alloc(0); // the message key, as warnings show it
  #buffer: BufferedResponse | undefined; // undefined until the handler runs
  #unstored = false; // the handler finished with a response that is not meant to be stored
  #isWebhook = false; // the request has a custom key and an anonymous caller

  constructor(
    private readonly settings: ReturnType<typeof settingsOf<Req>>,
    private readonly req: Req,
    private readonly res: ServerResponse,
    private readonly next: () => void,
  ) {}

  async serve(): Promise<void> {
    try {
      await this.#route();
    } catch (error) {
      if (!(error instanceof Problem)) throw error;
      this.#respond(render(error, this.settings.formatError));
    }
  }

  async #route(): Promise<void> {
    const { req, settings } = this;
    let key = settings.key ? "" : orBadRequest("", () => idempotencyKey(req));
    if (key || settings.key) {
      const body = await readBody(req, settings.maxRequest);
      if (!body) return;
      this.#body = body;
    }
    key ||= this.#customKey();
    if (key) return this.#serveOnce(key);
    if (settings.required.includes(req.method ?? "")) {
      const detail = settings.key
        ? "the request lacks the ID by which this service deduplicates it"
        : `${req.method ?? ""} requires an Idempotency-Key header so that retries are safe`;
      throw new Problem(400, "IDEMPOTENCY_KEY_REQUIRED", detail, "not_applied");
    }
    this.next();
  }

  #customKey(): string {
    const find = (): unknown => this.settings.key?.(this.req, this.#body) ?? "";
    const key = orBadRequest("cannot determine the request's key: ", find);
    if (typeof key !== "string") throw new TypeError(`key must return a string or undefined, not ${typeName(key)}`);
    if (!UNSET.includes(key)) return key;
    const detail = `key ${key} looks like an unset variable; give each request a unique key`;
    throw new Problem(400, "INVALID_ARGUMENT", detail, "not_applied");
  }

  #digest(): Digest {
    const { fingerprint, deciding, key } = this.settings;
    const custom = (): Uint8Array => toBytes("fingerprint", fingerprint?.(this.req, this.#body));
    const data = fingerprint
      ? orBadRequest("cannot fingerprint the request: ", custom, "refused")
      : identity(this.req, this.#body, deciding, key !== undefined);
    return new Digest(createHash("sha256").update(data).digest());
  }

  /** Returns the principal as message keys contain it. */
  async #principal(): Promise<string> {
    const principal: unknown = await this.settings.principal(this.req);
    if (principal === ANONYMOUS) return "";
    // A default or a placeholder would let callers see each other's responses.
    const remedy =
      "authenticate before this middleware, and reject anonymous requests there, " +
      'or return ANONYMOUS from "kvonce/express" for a public endpoint or a webhook';
    if (typeof principal !== "string") {
      throw new TypeError(`principal must return a string, not ${typeName(principal)}; ${remedy}`);
    }
    if (principal === "") {
      throw new TypeError(`principal returned an empty string, which does not identify a caller; ${remedy}`);
    }
    const { placeholder, only } = placeholderIn(principal);
    if (placeholder && only) {
      throw new TypeError(`principal returned "${placeholder}", which does not identify a caller; ${remedy}`);
    }
    if (placeholder) {
      const text = `a principal contains the placeholder "${placeholder}"; check that the rest identifies the caller`;
      this.#warnOnce("placeholder", text);
    }
    return principal;
  }

  #messageKey(principal: string, key: string): PrivateKey {
    const build = (name: string) => (this.settings.key ? customMessageKey(name, key) : messageKey(this.req, name, key));
    // The principal may be a credential, such as an API key.
    return new PrivateKey(build(principal), build(principal && "***"));
  }

  async #serveOnce(key: string): Promise<void> {
    const principal = await this.#principal();
    this.#isWebhook = this.settings.key !== undefined && principal === "";
    const name = this.#messageKey(principal, key);
    if (!this.#claim(name)) {
      this.next();
      return;
    }
    const digest = this.#digest();
    this.#label = name.label;
    try {
      const stored = await this.#handle(name, digest);
      if (!this.#buffer) {
        this.#markReplayed();
        this.#respond(replay(stored, this.req.headers["accept-encoding"] ?? ""));
      }
    } catch (error) {
      if (!this.#buffer) this.#explain(error);
      else if (!this.#unstored && !(error instanceof ResultUnavailableError)) {
        this.#warn(`cannot store the response: ${messageOf(error)}`);
        const detail = "the request was executed, but its response may not have been stored";
        // A response that has begun is finished, because a truncated one can look complete.
        if (this.#buffer.drop()) throw new Problem(504, "NOT_RECORDED", detail, "unknown", { "retry-after": "1" });
      }
    }
    this.#buffer?.send();
  }

  /**
   * Returns false if an outer instance is running the same request. The cluster would report it as in
   * progress, and that instance would store the response.
   */
  #claim(name: PrivateKey): boolean {
    const { service, refusals, rerunnable = false } = this.settings;
    const held = claims.get(this.req) ?? [];
    const outer = held.find((claim) => claim.service === service && Buffer.compare(claim.name, name) === 0);
    // An outer instance that failed before it started the handler holds nothing.
    if (!outer || !runs.has(this.req)) {
      claims.set(this.req, [...held, { service, name, rerunnable, refusals }]);
      return true;
    }
    const remedy = "mount it once for each route";
    if (outer.rerunnable && !rerunnable) {
      throw new TypeError(`the middleware is mounted twice, and only the outer instance is rerunnable; ${remedy}`);
    }
    if (!rerunnable && outer.refusals.some((status) => !refusals.includes(status))) {
      nothingDone(this.req);
      throw new TypeError(`the middleware is mounted twice, and the outer instance has more refusals; ${remedy}`);
    }
    this.#warnOnce("nested", `the middleware is mounted twice, so the inner options are ignored; ${remedy}`);
    return false;
  }

  async #executeOrWait(name: PrivateKey, fingerprint: Digest): Promise<Buffer> {
    const { client, service, key, rerunnable, leaseMs, waitMs } = this.settings;
    const wait = new Wait(waitMs, () => this.req.socket.readable && !this.#isPreempted());
    let body = key && this.#body; // for the dead letter of a conflict
    for (;;) {
      const options = { body, fingerprint, rerunnable, leaseMs, waitMs: 0, serializer: RAW };
      try {
        return await client.once(service, name, (attempt) => this.#execute(attempt), options);
      } catch (error) {
        const runsElsewhere = !this.#buffer && error instanceof InProgressError && !error.stopped;
        if (!runsElsewhere || !(await wait.pause())) throw error;
      }
      body = undefined; // The fingerprint has matched.
    }
  }

  async #handle(name: PrivateKey, fingerprint: Digest): Promise<Buffer> {
    const { client, service, key } = this.settings;
    const stored = await this.#executeOrWait(name, fingerprint).catch(async (error: unknown) => {
      // The caller gets the error, so no operator needs to see the dead letter.
      if (error instanceof ConflictError && !key) await client.discard(service, name, fingerprint);
      throw error;
    });
    if (stored.toString("latin1", 0, REFERENCE.length) !== REFERENCE) return stored;
    const target = parseObject(stored.toString("utf8", REFERENCE.length));
    const field = (name: string): Buffer => Buffer.from(readString(target, name), "base64");
    return this.#handle(new PrivateKey(field("Key"), name.label), new Digest(field("Fingerprint")));
  }

  async #execute(attempt: Attempt): Promise<Buffer> {
    // Node has discarded the body of such a request, so the handler would see a different one.
    if (!this.req.socket.readable) throw new NotSent("the caller disconnected before the handler started");
    if (this.#isPreempted()) {
      const reason = "the handler was not started, because outer middleware has timed out or responded";
      this.#warn(reason);
      throw new NotSent(reason);
    }
    const run = { attempt, nothingDone: false };
    runs.set(this.req, run);
    const response = await this.#supervise(attempt);
    const isRefusal = response !== undefined && this.settings.refusals.includes(response.status);
    this.#warnOfMistakes(isRefusal && !run.nothingDone);
    run.nothingDone ||= isRefusal;
    const reason = response ? `status ${response.status}` : "the response is incomplete";
    if (run.nothingDone || !response || this.#isFailure(response.status)) {
      this.#unstored = true;
      if (!run.nothingDone) this.#warn(`the response was not stored: ${reason}`);
      if (!run.nothingDone && response?.status === 429 && !this.settings.rerunnable) {
        const remedy = "if only a rate limiter returns it, list it in refusals";
        this.#warnOnce("limiter", `status 429 makes a request uncertain; ${remedy}`);
      }
      throw run.nothingDone ? new NotSent(reason) : new Error(reason);
    }
    const { key, maxResponse } = this.settings;
    // A webhook provider would take 410 for a failure.
    return record(key && exceeds(response, maxResponse) ? empty(response.status) : response, maxResponse);
  }

  /** Whether the caller may retry after the status, and expect another result. */
  #isFailure(status: number): boolean {
    if (status >= 500 || TRANSIENT_STATUSES.includes(status)) return true;
    // A provider redelivers a webhook after any error status, such as the 404 of an event that
    // has overtaken its order. A 402 stays final, because a retry could turn a declined payment
    // into a charge.
    return this.#isWebhook && status >= 400 && status !== 402;
  }

  /**
   * Runs the handler. Nothing shows whether a silent one is slow or has failed, as after a rejected
   * promise in Express 4. So only the renewal ends with the grace, and a late response still counts.
   */
  async #supervise(attempt: Attempt): Promise<HttpResponse | undefined> {
    const { graceMs, maxResponse } = this.settings;
    const over = new AbortController();
    const afterGrace = (warning: string, action?: () => void): void => {
      const timer = setTimeout(() => {
        this.#warn(warning);
        action?.();
      }, graceMs).unref();
      onAbort(over.signal, () => {
        clearTimeout(timer);
      });
    };
    const buffer = new BufferedResponse(this.res, Math.max(maxResponse, BUFFER_BYTES), {
      stallMs: graceMs,
      onStall: () => {
        this.#warn(`the caller has stopped reading for ${graceMs} ms; closing its connection`);
      },
      onUnattended: () => {
        afterGrace(`no response ${graceMs} ms after the caller disconnected; a retry may take over`, () => {
          stopRenewing(attempt);
          buffer.releaseSocket();
        });
      },
      onUnattendedStream: () => {
        afterGrace(`the handler has streamed for ${graceMs} ms without a caller; closing the response`, () => {
          buffer.revealDisconnect();
        });
      },
    });
    this.#buffer = buffer;
    afterGrace(`the handler is still running after ${graceMs} ms`);
    const stopListening = onAbort(attempt.signal, () => {
      this.#warn("the lease was lost while the handler was running");
    });
    try {
      this.next();
      return await buffer.ended;
    } finally {
      stopListening();
      over.abort("the response has ended"); // the default reason would capture a stack trace
    }
  }

  #warnOfMistakes(reliesOnStatus: boolean): void {
    if (!this.settings.key && isRespelled(this.req)) {
      const remedy = 'enable "strict routing" and "case sensitive routing", or a Router\'s strict and caseSensitive';
      this.#warnOnce("spelling", `a route accepts several spellings of its path, and runs once for each; ${remedy}`);
    }
    if (reliesOnStatus && isUncaughtError(this.req, this.res)) {
      const remedy = "catch the errors of calls that can follow a side effect";
      this.#warnOnce("uncaught", `an uncaught error's status is in refusals, so a retry runs the handler; ${remedy}`);
    }
    if ("timedout" in this.req) {
      const text = "connect-timeout can end an attempt while its handler still runs; set the timeout in your proxy";
      this.#warnOnce("timeout", text);
    }
  }

  /** Warns about the configuration, which would otherwise recur with every request. */
  #warnOnce(cause: string, text: string): void {
    const { warned, service } = this.settings;
    if (!warned.has(cause)) process.emitWarning(`service ${JSON.stringify(service)}: ${text}`, "KvonceWarning");
    warned.add(cause);
  }

  #warn(text: string): void {
    process.emitWarning(`message ${JSON.stringify(Buffer.from(this.#label).toString())}: ${text}`, "KvonceWarning");
  }

  /** Responds to a request whose handler did not run. */
  #explain(error: unknown): void {
    const custom = this.settings.key !== undefined;
    if (error instanceof ResultUnavailableError) {
      this.#markReplayed();
      if (!custom) throw gone();
      this.#respond(empty(200));
    } else if (error instanceof ConflictError) {
      const detail =
        "this key was used for a different request, which may have been applied; " +
        "check its outcome before you send this one with a new key";
      throw new Problem(422, custom ? error.code : "IDEMPOTENCY_KEY_REUSED", detail);
    } else if (!(error instanceof NotSent)) {
      if (!(error instanceof KvonceError)) throw error;
      const problem = rejection(error);
      if (problem.status >= 500) this.#warn(`cannot admit the request: ${error.message}`);
      throw problem;
    }
  }

  /**
   * Whether outer middleware took over the response while the request waited for admission. After
   * connect-timeout has set `timedout`, the router is past the handler, and `next` would cause 404.
   */
  #isPreempted(): boolean {
    return !this.#buffer && (this.res.headersSent || Reflect.get(this.req, "timedout") === true);
  }

  #markReplayed(): void {
    if (!this.#isPreempted()) this.res.setHeader(REPLAYED, "true");
  }

  #respond({ status, headers, body }: HttpResponse): void {
    if (this.#isPreempted()) return; // An error would close a socket that may serve another request.
    for (const [name, values] of headers) {
      if (values.length === 0) this.res.removeHeader(name);
      else this.res.setHeader(name, values.length === 1 ? values.join() : values);
    }
    this.res.statusCode = status;
    this.res.end(body);
  }
}

function orBadRequest<T>(prefix: string, fn: () => T, outcome: Problem["outcome"] = "not_applied"): T {
  try {
    return fn();
  } catch (error) {
    throw new Problem(400, "INVALID_ARGUMENT", prefix + messageOf(error), outcome);
  }
}
