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

type Call<T> = (done: (error: LibrdKafkaError | null | undefined, result: T) => void) => unknown;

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
export async function callBroker<T>(start: Call<T>, signal?: AbortSignal): Promise<T> {
  if (signal?.aborted || !(await waitingThreads.acquire(Infinity, signal))) throw new Error("the client is closed");
  try {
    return await call(start);
  } finally {
    waitingThreads.release();
  }
}

export function create<T>(Client: new (settings: object) => T, settings: Settings): T {
  try {
    return new Client(settings);
  } catch (error) {
    throw rejectedSettings(error);
  }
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
  try {
    await callBroker((done) => client.connect({ allTopics: false, timeout: CONNECT_MS }, done), signal);
  } catch (cause) {
    if (signal?.aborted) throw cause;
    if (!seen.isCreated) throw rejectedSettings(cause);
    if (seen.badLogin) throw new LoginError(seen.badLogin);
    throw new Error(`cannot connect to Kafka: ${seen.problem || "no broker has responded"}`, { cause });
  }
}

function onProblem(client: EventEmitter, report: ProblemListener): void {
  client.on("event.log", ({ severity, fac, message }: { severity: number; fac: string; message: string }) => {
    // All clients get the same settings, and each would warn of those that it does not use.
    if (severity <= SYSLOG_WARNING && fac !== "CONFWARN") report(message.replace(/^\[thrd:.*?\]: /, ""));
  });
  // Without this listener, a failure to refresh an OAuth token would end the process.
  client.on("error", (error: unknown) => {
    report(describe(error));
  });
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
