// Connections and confirmed publishing on amqplib, with a time limit on every wait.

import type { Buffer } from "node:buffer";
import type { EventEmitter } from "node:events";

import amqplib, { type ChannelModel, type ConfirmChannel, type Options } from "amqplib";

import { invalid } from "../core/errors.js";
import { settleBy } from "../core/timing.js";
import { warnOfMissingMember } from "../sql/private-members.js";

/** Below the relay's `publishTimeoutMs`. */
const TIMEOUT_MS = 15_000;
const CLOSE_MS = 3000;

export interface RabbitConnection {
  /** What you would pass to amqplib's `connect`, or an array with one for each node. */
  url: string | Options.Connect | (string | Options.Connect)[];
  /** The second argument of `connect`, as for TLS. */
  socketOptions?: object | undefined;
}

/** The nodes of one broker. A connection goes to the next one that responds. */
export class Brokers {
  readonly #urls: (string | Options.Connect)[];
  readonly #socketOptions: object;
  #connections = 0;

  constructor({ url, socketOptions }: RabbitConnection) {
    this.#urls = [url].flat();
    const isValid = (each: unknown) =>
      typeof each === "string" ? /^amqps?:\/\//.test(each) && URL.canParse(each) : Boolean(each);
    if (this.#urls.length === 0 || !this.#urls.every(isValid)) throw invalid("url must be an amqp:// or amqps:// URL");
    if (socketOptions && "recovery" in socketOptions) {
      throw invalid("remove recovery, because a recovered channel can acknowledge the wrong message");
    }
    this.#socketOptions = { noDelay: true, timeout: TIMEOUT_MS, ...socketOptions };
  }

  async connect(tries = this.#urls.length): Promise<Connection> {
    const url = this.#urls[this.#connections++ % this.#urls.length] ?? "";
    try {
      return new Connection(await amqplib.connect(url, this.#socketOptions));
    } catch (error) {
      if (tries > 1) return this.connect(tries - 1);
      throw error;
    }
  }
}

/** Records why a connection or channel has ended. Without a listener, its error would end the process. */
export class Ending {
  error: Error | undefined;
  readonly ended: Promise<Error>;
  end: (error: Error) => void = () => undefined;

  constructor(emitter: EventEmitter, parent?: Ending) {
    this.ended = new Promise((resolve) => {
      this.end = (error) => {
        resolve((this.error ??= error));
      };
    });
    emitter.on("error", this.end);
    emitter.on("close", (error?: Error) => {
      this.end(error ?? parent?.error ?? new Error("the connection to RabbitMQ was closed"));
    });
  }
}

export class Connection extends Ending {
  blocked = false;

  constructor(readonly model: ChannelModel) {
    super(model);
    model.on("blocked", () => (this.blocked = true)).on("unblocked", () => (this.blocked = false));
  }

  async close(): Promise<void> {
    await settleBy(this.model.close(), performance.now() + CLOSE_MS).catch(() => undefined);
    // A blocked broker never responds, and the socket would keep the process alive.
    const { stream } = this.model.connection as { stream?: { destroy(error: Error): void } };
    if (stream) stream.destroy(new Error("closed"));
    else warnOfMissingMember("amqplib", "connection.stream", "keep a blocked connection open");
  }
}

export async function inTime<T>(request: Promise<T>): Promise<T> {
  const response = await settleBy(request.then((value) => ({ value })), performance.now() + TIMEOUT_MS);
  if (response) return response.value;
  throw new Error(`no response from RabbitMQ within ${TIMEOUT_MS / 1000} s; check the queue and the alarms`);
}

interface Slot {
  channel: ConfirmChannel;
  ending: Ending;
  returned?: boolean;
}

/** Publishes with confirmations. Each message in flight has a channel, so it affects no other one. */
export class ConfirmedPublisher {
  #connection: Promise<Connection> | undefined;
  readonly #idle: Slot[] = [];
  #closed = false;

  constructor(private readonly brokers: Brokers) {}

  async publish(exchange: string, key: string, body: Buffer, options: Options.Publish): Promise<void> {
    const slot = await this.#take();
    const { channel, ending } = slot;
    try {
      const rejection = await inTime(new Promise((resolve) => channel.publish(exchange, key, body, options, resolve)));
      if (rejection) await Promise.resolve(); // A closing channel reports its error after the callbacks.
      if (rejection) throw ending.error ?? new Error("the broker rejected the message; check the queue's length limit");
    } catch (error) {
      channel.close().catch(() => undefined); // A late return would be taken for that of the next message.
      throw error;
    }
    const { returned } = slot;
    this.#idle.push(Object.assign(slot, { returned: false }));
    // The broker also confirms an unroutable message, but only after returning it.
    if (returned) throw new Error("the broker returned the message (NO_ROUTE); declare and bind a queue");
  }

  async close(): Promise<void> {
    this.#closed = true;
    await (await this.#connection?.catch(() => undefined))?.close();
  }

  async #take(): Promise<Slot> {
    if (this.#closed) throw invalid("the publisher is closed");
    const connection = await (this.#connection ??= this.#connect());
    if (connection.blocked) throw new Error("the broker blocks publishers; check its memory and disk alarms");
    for (let slot = this.#idle.pop(); slot; slot = this.#idle.pop()) if (!slot.ending.error) return slot;
    const channel = await inTime(connection.model.createConfirmChannel());
    const slot: Slot = { channel, ending: new Ending(channel, connection) };
    channel.on("return", () => (slot.returned = true));
    return slot;
  }

  #connect(): Promise<Connection> {
    const connecting = this.brokers.connect();
    const forget = () => (this.#connection = undefined);
    void connecting.then((connection) => connection.ended).then(forget, forget);
    return connecting;
  }
}
