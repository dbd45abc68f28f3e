// Connections and confirmed publishing on amqplib, with a time limit on every wait.

import type { Buffer } from "node:buffer";
import type { EventEmitter } from "node:events";

import amqplib, { type ChannelModel, type ConfirmChannel, type Options } from "amqplib";

import { invalid } from "../core/errors.js";
import { settleBy, settleWithin } from "../core/timing.js";
import { warnOfMissingMember } from "../sql/private-members.js";
import { Watchdog } from "./amqp-watchdog.js";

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
  #next = 0;

  constructor({ url, socketOptions }: RabbitConnection) {
    this.#urls = [url].flat().map((each) => (typeof each === "string" ? each.trim() : each));
    const isValid = (each: unknown) =>
      typeof each === "string" ? /^amqps?:\/\//.test(each) && URL.canParse(each) : Boolean(each);
    if (this.#urls.length === 0 || !this.#urls.every(isValid)) throw invalid("url must be an amqp:// or amqps:// URL");
    if (socketOptions && "recovery" in socketOptions) {
      throw invalid("remove recovery, because a recovered channel can acknowledge the wrong message");
    }
    this.#socketOptions = { noDelay: true, timeout: TIMEOUT_MS, ...socketOptions };
  }

  /** A source has two connections, so without `previous`, it could return to the node that has just failed. */
  async connect(previous?: Connection): Promise<Connection> {
    const first = previous ? previous.node + 1 : this.#next;
    for (let skipped = 0; ; skipped++) {
      const node = (first + skipped) % this.#urls.length;
      this.#next = node + 1;
      try {
        return new Connection(await amqplib.connect(this.#urls[node] ?? "", this.#socketOptions), node);
      } catch (error) {
        if (skipped + 1 === this.#urls.length) throw error;
      }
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

  constructor(readonly model: ChannelModel, readonly node: number) {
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

/** A timeout or a rejection. A cut-off node rejects messages for a queue of which it has no replica. */
export class Unconfirmed extends Error {}

export async function inTime<T>(request: Promise<T>): Promise<T> {
  const response = await settleWithin(request.then((value) => ({ value })), TIMEOUT_MS);
  if (response) return response.value;
  throw new Unconfirmed(`no response from RabbitMQ within ${TIMEOUT_MS / 1000} s; check the queue and the alarms`);
}

interface Slot {
  connection: Connection;
  channel: ConfirmChannel;
  ending: Ending;
  returned: boolean;
}

/** Publishes with confirmations. Each message in flight has a channel, so it affects no other one. */
export class ConfirmedPublisher {
  #connection: Promise<Connection> | undefined;
  readonly #idle: Slot[] = [];
  readonly #watchdog = new Watchdog();
  #previous: Connection | undefined;
  #closed = false;

  constructor(private readonly brokers: Brokers) {}

  async publish(exchange: string, key: string, body: Buffer, options: Options.Publish): Promise<void> {
    if (this.#closed) throw invalid("the publisher is closed");
    const connection = await (this.#connection ??= this.#connect());
    const started = performance.now();
    try {
      const slot = await this.#take(connection);
      // Even a cut-off node confirms an unroutable message, which must not count as progress.
      if (await this.#send(slot, exchange, key, body, { ...options, mandatory: true })) this.#watchdog.confirmed(key);
      else if (options.mandatory) throw new Error("the broker returned the message (NO_ROUTE); declare and bind a queue");
    } catch (error) {
      if (error instanceof Unconfirmed) this.#replaceIfSilent(connection, key, started);
      throw error;
    }
  }

  #replaceIfSilent(connection: Connection, key: string, started: number): void {
    // An alarm blocks publishers on every node.
    if (connection.blocked || connection.error || !this.#watchdog.failed(connection, key, started)) return;
    connection.end(new Error("the node confirms nothing, so the connection is replaced"));
    void connection.close();
  }

  /** Reports whether the message has reached a queue. */
  async #send(slot: Slot, exchange: string, key: string, body: Buffer, options: Options.Publish): Promise<boolean> {
    const { channel, ending } = slot;
    try {
      const rejection = await inTime(new Promise((resolve) => channel.publish(exchange, key, body, options, resolve)));
      if (rejection) {
        await Promise.resolve(); // A closing channel reports its error after the callbacks.
        throw ending.error ?? new Unconfirmed("the broker rejected the message; check the queue's length limit");
      }
    } catch (error) {
      channel.close().catch(() => undefined); // A late return would be taken for that of the next message.
      throw error;
    }
    const { returned } = slot;
    this.#idle.push(Object.assign(slot, { returned: false }));
    return !returned; // The return precedes the confirmation.
  }

  async close(): Promise<void> {
    this.#closed = true;
    await (await this.#connection?.catch(() => undefined))?.close();
  }

  async #take(connection: Connection): Promise<Slot> {
    if (connection.blocked) throw new Error("the broker blocks publishers; check its memory and disk alarms");
    for (let slot = this.#idle.pop(); slot; slot = this.#idle.pop()) {
      if (slot.connection === connection && !slot.ending.error) return slot;
    }
    const channel = await inTime(connection.model.createConfirmChannel());
    const slot: Slot = { connection, channel, ending: new Ending(channel, connection), returned: false };
    channel.on("return", () => (slot.returned = true));
    return slot;
  }

  #connect(): Promise<Connection> {
    const connecting = this.brokers.connect(this.#previous).then((connection) => (this.#previous = connection));
    const forget = () => (this.#connection = undefined);
    void connecting.then((connection) => connection.ended).then(forget, forget);
    return connecting;
  }
}
