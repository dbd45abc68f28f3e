// Creates, connects and calls Confluent's clients.

import type { EventEmitter } from "node:events";

import confluent, { type KafkaConsumer, type LibrdKafkaError, type Producer } from "@confluentinc/kafka-javascript";

import { describe } from "../consumer/message.js";
import { Limiter } from "../core/limiter.js";
import { misconfigured } from "../sql/tables.js";
import type { Settings } from "./confluent-settings.js";

export const REQUEST_MS = 5000;
const CONNECT_MS = 10_000;
const SYSLOG_WARNING = 4;

/** libuv has four threads. The others remain for polls, and for the application's files and DNS lookups. */
const waitingThreads = new Limiter(2);
/** The clients of an unreachable cluster connect again and again, and must leave a thread for other clusters. */
const connects = new Limiter(1);

type Call<T> = (done: (error: LibrdKafkaError | null | undefined, result: T) => void) => unknown;
type TokenRefresh = (config: unknown, done: (error: unknown, token?: unknown) => void) => unknown;

interface LogEntry {
  severity: number;
  fac: string;
  message: string;
}

/** Receives the warnings and errors that librdkafka logs. */
export type ProblemListener = (text: string) => void;

export class LoginError extends Error {}

export function hasCode(error: unknown, ...names: (keyof typeof confluent.CODES.ERRORS)[]): boolean {
  const { code } = (error ?? {}) as Partial<LibrdKafkaError>;
  return code !== undefined && names.some((name) => confluent.CODES.ERRORS[name] === code);
}

export function isDenied(error: unknown): boolean {
  return hasCode(error, "ERR_TOPIC_AUTHORIZATION_FAILED", "ERR_GROUP_AUTHORIZATION_FAILED");
}

/** If its request for the committed offsets gets this error, librdkafka never starts the assigned partitions. */
export function hasCoordinatorMoved(error: unknown): boolean {
  return hasCode(error, "ERR_NOT_COORDINATOR", "ERR_COORDINATOR_NOT_AVAILABLE");
}

/** Some of the library's errors are plain objects. */
export function toError({ message, code }: LibrdKafkaError): Error {
  return Object.assign(new Error(message), { code });
}

export function call<T>(start: Call<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    start((error, result) => {
      if (error) reject(toError(error));
      else resolve(result);
    });
  });
}

/** Makes a call that occupies a thread until a broker responds. The signal cancels it only before it starts. */
export function callBroker<T>(start: Call<T>, signal?: AbortSignal): Promise<T> {
  return withSlot(waitingThreads, () => call(start), signal);
}

async function withSlot<T>(limiter: Limiter, work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
  if (signal?.aborted || !(await limiter.acquire(Infinity, signal))) throw new Error("the client is closed");
  try {
    return await work();
  } finally {
    limiter.release();
  }
}

export function create<T>(Client: new (settings: object) => T, settings: Settings): T {
  const refresh = settings.oauthbearer_token_refresh_cb;
  const oauth = typeof refresh === "function" && { oauthbearer_token_refresh_cb: dropLateTokens(refresh as TokenRefresh) };
  try {
    return new Client({ ...settings, ...oauth });
  } catch (error) {
    throw rejectedSettings(error);
  }
}

/** The library throws if a result arrives after its client has disconnected, which would end the process. */
function dropLateTokens(refresh: TokenRefresh): TokenRefresh {
  return (config, done) => {
    const forward = (error: unknown, token?: unknown): void => {
      try {
        done(error, token);
      } catch {
        // The next client requests its own token.
      }
    };
    const result = refresh(config, forward) as Partial<PromiseLike<unknown>> | undefined;
    result?.then?.(forward.bind(undefined, null), forward);
  };
}

/** The library's errors have only a code, so the reason for a failure comes from its log. */
export async function connect(client: Producer | KafkaConsumer, report?: ProblemListener, signal?: AbortSignal) {
  const seen = { problem: "", badLogin: "", isCreated: false };
  onProblem(client, (text) => {
    seen.problem = text;
    if (text.includes("SASL authentication error")) seen.badLogin = text;
    report?.(text);
  });
  (client as EventEmitter).on("connection.failure", () => (seen.isCreated = true));
  const start: Call<unknown> = (done) => client.connect({ allTopics: false, timeout: CONNECT_MS }, done);
  try {
    await withSlot(connects, () => callBroker(start, signal), signal);
  } catch (cause) {
    if (signal?.aborted) throw cause;
    if (!seen.isCreated) throw rejectedSettings(cause);
    if (seen.badLogin) throw new LoginError(seen.badLogin);
    const reason = seen.problem || "no broker has responded; check bootstrap.servers and security.protocol";
    throw new Error(`cannot connect to Kafka: ${reason}`, { cause });
  }
}

function onProblem(client: EventEmitter, report: ProblemListener): void {
  client.on("event.log", (entry: LogEntry) => {
    if (isProblem(entry)) report(entry.message.replace(/^\[thrd:.*?\]: /, ""));
  });
  // Without this listener, a failure to refresh an OAuth token would end the process.
  client.on("error", (error: unknown) => {
    report(describe(error));
  });
}

function isProblem({ severity, fac, message }: LogEntry): boolean {
  // All clients get the same settings, and each would warn of those that it does not use.
  if (fac === "CONFWARN") return false;
  // A healthy start closes the connection to the bootstrap server, which may have a request in flight.
  return severity <= SYSLOG_WARNING && !message.includes("Broker handle destroyed");
}

function rejectedSettings(error: unknown): Error {
  return misconfigured(`Kafka's client rejects the configuration: ${describe(error)}`, error);
}

/** A producer that connects on first use, and again after it was discarded. */
export class Connection {
  readonly #closing = new AbortController();
  readonly #disconnects = new Set<Promise<unknown>>();
  #opening: Promise<Producer> | undefined;
  #current: Producer | undefined;

  constructor(
    private readonly settings: Settings,
    private readonly report?: ProblemListener,
    private readonly prepare?: (producer: Producer) => void,
  ) {}

  get closing(): AbortSignal {
    return this.#closing.signal;
  }

  open(): Promise<Producer> {
    return (this.#opening ??= this.#connect().catch((error: unknown) => {
      this.#opening = undefined;
      throw error;
    }));
  }

  discard(producer: Producer): void {
    if (producer !== this.#current) return;
    this.#current = this.#opening = undefined;
    const disconnect = call((done) => producer.disconnect(0, done)).finally(() => this.#disconnects.delete(disconnect));
    this.#disconnects.add(disconnect);
  }

  /** `inUse` settles once no call uses the producer. */
  async close(inUse?: Promise<unknown>): Promise<void> {
    this.#closing.abort();
    await Promise.allSettled([this.#opening, inUse]);
    if (this.#current) this.discard(this.#current);
    await Promise.all(this.#disconnects);
  }

  async #connect(): Promise<Producer> {
    const producer = create(confluent.Producer, this.settings);
    await connect(producer, this.report, this.closing);
    producer.setPollInBackground(true);
    this.prepare?.(producer);
    return (this.#current = producer);
  }
}
