// The source and the outbox publisher for RabbitMQ. They need amqplib.

import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";

import type { Channel, ConsumeMessage, GetMessage, Options } from "amqplib";

import { Brokers, ConfirmedPublisher, type Connection, Ending, inTime, type RabbitConnection } from "./brokers/amqp.js";
import { Unconfirmed } from "./brokers/amqp.js";
import { IdleProbe } from "./brokers/amqp-probe.js";
import { Lane, type Loop, Source } from "./consumer/loop.js";
import { BrokerMessage, CODE_HEADER, CONSUMER_HEADER, decide, describe, type Labels } from "./consumer/message.js";
import { pick, REASON_HEADER, textHeaders, TIMESTAMP_HEADER } from "./consumer/message.js";
import type { Letter } from "./consumer/replay.js";
import { errorFor, invalid, KvonceError } from "./core/errors.js";
import { onAbort } from "./core/timing.js";
import { checkFields, checkString, checkUint64, optional } from "./core/validate.js";
import type { OutboxEvent, Publisher } from "./outbox/event.js";
import { property } from "./sql/adapter.js";
import { misconfigured } from "./sql/tables.js";

export type { RabbitConnection };

const QUEUE = "kvonce-queue";
const REPLAY = "kvonce-replay";
const REASONS = [CONSUMER_HEADER, REASON_HEADER, CODE_HEADER, TIMESTAMP_HEADER, QUEUE];
const DISPLACED = ["kvonce-exchange", "kvonce-routing-key", "kvonce-expiration", "kvonce-user-id", "kvonce-cc"];
const DELIVERY_COUNT = "x-delivery-count";
const ADDED = [...REASONS, ...DISPLACED, REPLAY, DELIVERY_COUNT];
/** amqplib cannot encode more than 64 KiB of headers. */
const MAX_OWN_HEADERS = 60 << 10;
const MAX_PREFETCH = 2000;
/** Half of a quorum queue's default delivery limit. */
const RENEW_AT_DELIVERIES = 10;

type Properties = Record<string, unknown> & { headers?: Record<string, unknown> | undefined };

/** What the subscriptions of one run share. */
interface Receiver {
  publisher: ConfirmedPublisher;
  overLimit: Lane;
  state: {
    /** Whether a request has timed out, or a check has failed, since the last subscription began. */
    checkFirst: boolean;
    /** Whether the broker closed the last connection, because a check exceeded a limit such as max-channels. */
    atChannelLimit: boolean;
  };
  subscribed: () => void;
}

export interface RabbitSourceOptions extends RabbitConnection {
  /** A quorum or classic queue. */
  queue: string;
  /** An existing durable queue. */
  deadLetterQueue: string;
  /** The number of unacknowledged messages for each handler. Default: 50. */
  prefetch?: number | undefined;
  /**
   * Dead-letters a message that a quorum queue has redelivered more often, before the queue's delivery
   * limit deletes it. Default: 15. Pass null if the queue has no such limit.
   */
  maxRedeliveries?: number | null | undefined;
}

/** A queue for `Consumer.run` and `Consumer.replay`. */
export class RabbitSource extends Source {
  readonly #brokers: Brokers;
  readonly #queue: string;
  readonly #deadLetterQueue: string;
  readonly #prefetch: number;
  readonly #limit: number;

  constructor(options: RabbitSourceOptions) {
    super();
    checkFields("options", options, ["url", "socketOptions", "queue", "deadLetterQueue", "prefetch", "maxRedeliveries"]);
    const { queue, deadLetterQueue, prefetch, maxRedeliveries } = options;
    if (!queue || !deadLetterQueue || queue === deadLetterQueue) {
      throw invalid("queue and deadLetterQueue must be the names of two different queues");
    }
    this.#brokers = new Brokers(options);
    this.#queue = queue;
    this.#deadLetterQueue = deadLetterQueue;
    this.#prefetch = Number(optional("prefetch", prefetch, checkUint64) ?? 50);
    this.#limit =
      maxRedeliveries === null ? Infinity : Number(optional("maxRedeliveries", maxRedeliveries, checkUint64) ?? 15);
    if (this.#prefetch < 1 || this.#limit < 1) throw invalid("prefetch and maxRedeliveries must be at least 1");
  }

  /** @internal */
  async receive(loop: Loop): Promise<void> {
    // An alarm blocks a connection that publishes, so acknowledgments have another one.
    const publisher = new ConfirmedPublisher(this.#brokers);
    const state = { failures: 0, hasSubscribed: false, checkFirst: false, atChannelLimit: false };
    // The deliveries that exceeded maxRedeliveries and await dead-lettering. They must not wait
    // behind a stuck message, and they outlast a subscription, because the broker might not deliver
    // them again.
    const overLimit = new Lane();
    let previous: Connection | undefined;
    try {
      while (!loop.closing.aborted) {
        if (overLimit.deliveries.length > 0) {
          await loop.pause(0);
          continue;
        }
        let connection: Connection | undefined;
        try {
          // Other errors are ignored, because an alarm must not keep the consumer from draining its queue.
          if (!state.hasSubscribed) await publisher.publish("", "", Buffer.of(), {}).catch(throwIfMisconfigured);
          previous = connection = await this.#brokers.connect(previous);
          const subscribed = () => Object.assign(state, { failures: 0, hasSubscribed: true, checkFirst: false });
          await this.#subscribe(loop, connection, { publisher, overLimit, state, subscribed });
        } catch (error) {
          if (!state.hasSubscribed) throwIfMisconfigured(error);
          state.checkFirst ||= error instanceof Unconfirmed;
          loop.consumer.log.warn("reconnecting to RabbitMQ", describe(error));
        } finally {
          await connection?.close();
        }
        await loop.pause(state.failures++);
      }
    } finally {
      await publisher.close();
    }
  }

  /** @internal */
  async *letters(): AsyncGenerator<Letter> {
    const replayId = randomUUID();
    const publisher = new ConfirmedPublisher(this.#brokers);
    let connection: Connection | undefined;
    try {
      await publisher.publish("", "", Buffer.alloc(0), {}); // Take no letter unless it can be put back.
      connection = await this.#brokers.connect();
      const { channel } = await this.#open(connection);
      for (let remaining = Infinity; remaining > 0; ) {
        const letter = await inTime(channel.get(this.#deadLetterQueue));
        if (!letter) break;
        if (remaining === Infinity) remaining = letter.fields.messageCount + 1;
        if (letter.properties.headers?.[REPLAY] === replayId) continue; // A priority can put it ahead.
        const restored = this.#restore(letter);
        if (redeliveries(letter) >= RENEW_AT_DELIVERIES) {
          // Another failure could delete it. The copy comes last, and starts a new count.
          await this.#copy(publisher, restored.message, restored.labels);
          channel.ack(letter);
          continue;
        }
        remaining--;
        const settle = async (remove: boolean): Promise<void> => {
          // Requeuing it would count toward a delivery limit.
          if (!remove) await this.#copy(publisher, restored.message, { ...restored.labels, [REPLAY]: replayId });
          channel.ack(letter);
        };
        yield { ...restored, settle };
      }
      await inTime(channel.checkQueue(this.#deadLetterQueue)); // The response follows the acknowledgments.
    } catch (cause) {
      throwIfMisconfigured(cause);
      throw new Error(`cannot read the dead-letter queue (${describe(cause)}); run the replay again`, { cause });
    } finally {
      await Promise.all([connection?.close(), publisher.close()]);
    }
  }

  async #open(connection: Connection): Promise<{ channel: Channel; ending: Ending }> {
    const channel = await inTime(connection.model.createChannel());
    const ending = new Ending(channel, connection);
    await inTime(channel.checkQueue(this.#deadLetterQueue));
    return { channel, ending };
  }

  /** One AMQP consumer serves all handlers. Several would pass their messages to each other in a stop. */
  async #subscribe(loop: Loop, connection: Connection, { publisher, overLimit, state, subscribed }: Receiver) {
    const { channel, ending } = await this.#open(connection);
    const lanes = Array.from({ length: loop.concurrency }, () => new Lane());
    const probe = new IdleProbe(connection, this.#queue, loop.consumer.log, state);
    const onMessage = (raw: ConsumeMessage): void => {
      probe.postpone();
      const message = toMessage(raw.fields.exchange, raw.fields.routingKey, { ...raw.properties }, raw.content);
      const rejection = this.#checkRedeliveries(loop, raw);
      const shortest = lanes.reduce((a, b) => (b.deliveries.length < a.deliveries.length ? b : a));
      loop.add(rejection ? overLimit : shortest, {
        message,
        rejection,
        acknowledge: () => {
          tryToAcknowledge(channel, raw);
        },
        copy: (labels) => this.#copy(publisher, message, { ...labels, [QUEUE]: this.#queue, ...timestampLabel() }),
      });
    };
    const stopListening = onAbort(loop.closing, () => {
      ending.end(new Error("the consumer has stopped"));
    });
    try {
      // When the majority returns, each abandoned consumer would count as a delivery.
      if (state.checkFirst) await probe.checkNode();
      await inTime(channel.prefetch(Math.min(this.#prefetch * lanes.length, MAX_PREFETCH)));
      const receive = (raw: ConsumeMessage | null): void => {
        if (raw) onMessage(raw);
        else ending.end(new Error("the broker cancelled the subscription"));
      };
      // AMQP does not report a queue's type, but a stream rejects a consumer priority.
      await inTime(channel.consume(this.#queue, receive, { priority: 0 }));
      subscribed();
      void probe.watch(ending);
      const error = await ending.ended;
      if (!loop.closing.aborted) throw error;
      await inTime(channel.checkQueue(this.#queue)); // The response follows the last acknowledgments.
    } finally {
      stopListening();
      for (const lane of lanes) lane.lost = true;
    }
  }

  #checkRedeliveries({ consumer }: Loop, raw: ConsumeMessage) {
    const count = redeliveries(raw);
    if (count <= this.#limit) return undefined;
    const reason = `redelivered ${count} times (maxRedeliveries is ${this.#limit}); replay it to retry`;
    consumer.log.warn("dead-lettering messages that exceed maxRedeliveries", reason);
    return decide(consumer.name, "dead_letter", reason, raw.properties.messageId as string | undefined);
  }

  /** Publishes without the fields that would make RabbitMQ expire, reject or reroute the copy. */
  #copy(publisher: ConfirmedPublisher, message: BrokerMessage, labels: Labels): Promise<void> {
    const { expiration, userId, headers, ...properties } = message.properties as Properties;
    const values = [message.exchange, message.topic, expiration, userId, headers?.CC];
    const displaced = Object.fromEntries(DISPLACED.map((name, i) => [name, values[i]] as const).filter(([, v]) => v));
    const own = pick(headers, (name) => ![...ADDED, "CC", "BCC"].includes(name));
    const short = Object.entries(properties).filter(([, value]) => typeof value !== "string" || isShort(value));
    const options = { ...Object.fromEntries(short), headers: { ...withoutOversized(own), ...displaced, ...labels } };
    return publisher.publish("", this.#deadLetterQueue, message.body, { ...options, persistent: true, mandatory: true });
  }

  #restore({ properties, content }: GetMessage): Omit<Letter, "settle"> {
    const headers: Record<string, unknown> = properties.headers ?? {};
    const labels = textHeaders(pick(headers, (name) => REASONS.includes(name)));
    const [exchange, key, expiration, userId, CC] = DISPLACED.map((name) => headers[name]);
    let origin = { exchange, key, queue: labels[QUEUE], time: Date.parse(labels[TIMESTAMP_HEADER] ?? "") };
    const deaths = Array.isArray(headers["x-death"]) ? (properties.headers?.["x-death"] ?? []).filter(isDeath) : [];
    const death = deaths.find((each) => each.queue === this.#queue) ?? deaths[0];
    if (death && !(CONSUMER_HEADER in labels)) { // RabbitMQ has moved it.
      const time = death.time.value * 1000;
      origin = { exchange: death.exchange, key: death["routing-keys"][0], queue: death.queue, time };
    }
    const original = {
      ...properties,
      expiration: (properties.expiration as unknown) ?? expiration,
      userId: (properties.userId as unknown) ?? userId,
      headers: { ...pick(headers, (name) => !ADDED.includes(name)), ...(CC ? { CC } : {}) },
    };
    const { exchange: from = "", key: to = "" } = textHeaders(origin);
    return {
      message: toMessage(from, to, original, content),
      variant: from || to ? undefined : toMessage("other", "other", original, content),
      labels,
      times: [origin.time, Number(properties.timestamp) * 1000],
      isForeign: origin.queue !== undefined && origin.queue !== this.#queue,
    };
  }
}

/** On a first delivery, the header can only be left over from another queue. */
function redeliveries({ fields, properties }: ConsumeMessage | GetMessage): number {
  return (fields.redelivered && Number(properties.headers?.[DELIVERY_COUNT])) || 0;
}

export interface RabbitPublisherOptions extends RabbitConnection {
  /** With "", an event's topic is the name of a queue. */
  exchange: string;
  /** Reports whether an event needs no listener. Any other event fails until a queue is bound for it. */
  allowUnroutable?: ((event: OutboxEvent) => boolean) | undefined;
}

/** Pass `publish` to `SqlOutbox.relay`. The topic is the routing key, and the key is the message ID. */
export class RabbitPublisher {
  readonly #publisher: ConfirmedPublisher;
  readonly #options: RabbitPublisherOptions;

  constructor(options: RabbitPublisherOptions) {
    checkFields("options", options, ["url", "socketOptions", "exchange", "allowUnroutable"]);
    checkString("exchange", options.exchange);
    this.#publisher = new ConfirmedPublisher(new Brokers(options));
    this.#options = options;
  }

  readonly publish: Publisher = async (event) => {
    const { key, topic, headers, allHeaders, body } = event;
    if (headers.CC || headers.BCC) throw invalid("the headers CC and BCC are reserved for RabbitMQ's routing");
    const type = Object.entries(headers).find(([name]) => name.toLowerCase() === "content-type")?.[1];
    const options: Options.Publish = {
      messageId: key,
      headers: allHeaders,
      persistent: true,
      mandatory: !this.#options.allowUnroutable?.(event),
      ...(type && Buffer.byteLength(type) <= 255 && { contentType: type }),
    };
    await this.#publisher.publish(this.#options.exchange, topic, Buffer.from(body), options);
  };

  /** Call this after the relay has returned. */
  close(): Promise<void> {
    return this.#publisher.close();
  }
}

function tryToAcknowledge(channel: Channel, message: ConsumeMessage): void {
  try {
    channel.ack(message);
  } catch {
    // The channel is closed, so the broker delivers the message again.
  }
}

/** Omits the largest headers if the copy would otherwise be impossible, and block the queue. */
function withoutOversized(headers: Record<string, unknown>): Record<string, unknown> {
  const size = ([name, value]: [string, unknown]) => encodedSize({ [name]: value });
  const bySize = Object.entries(headers)
    .filter(([name]) => isShort(name))
    .sort((a, b) => size(a) - size(b));
  let total = 0;
  return Object.fromEntries(bySize.filter((entry) => (total += size(entry)) < MAX_OWN_HEADERS));
}

/** Returns an upper bound for the bytes of a header's value in AMQP. */
function encodedSize(value: unknown): number {
  if (Buffer.isBuffer(value) || typeof value === "string") return 5 + Buffer.byteLength(value);
  if (typeof value !== "object" || value === null) return 9;
  const nameSize = (name: string): number => (Array.isArray(value) ? 0 : 1 + Buffer.byteLength(name));
  return Object.entries(value).reduce((sum, [name, each]) => sum + nameSize(name) + encodedSize(each), 5);
}

/** Text that was not UTF-8 grows when it is encoded again. */
function isShort(text: string): boolean {
  return Buffer.byteLength(text) <= 255;
}

/** A producer can put anything into `x-death`. */
function isDeath(entry: unknown): boolean {
  return Array.isArray(property(entry, "routing-keys")) && typeof property(entry, "time", "value") === "number";
}

function timestampLabel(): Labels {
  return { [TIMESTAMP_HEADER]: new Date().toISOString().replace(/\.\d+/, "") };
}

function throwIfMisconfigured(cause: unknown): void {
  if (cause instanceof KvonceError) throw cause;
  const text = describe(cause);
  if (/ACCESS.REFUSED|NOT.ALLOWED/.test(text)) {
    throw errorFor(`RabbitMQ denies access: ${text}`, { code: "NOT_ALLOWED", outcome: "not_applied", cause });
  }
  if (text.includes("Expected ConnectionOpenOk")) throw misconfigured("RabbitMQ has rejected the virtual host", cause);
  if (text.includes("rabbit_stream_queue")) {
    throw misconfigured("the queue is a stream, so a restart would skip its messages; use a quorum queue", cause);
  }
  // Any other NOT_FOUND means that the queue's node is down.
  if (text.includes("no queue")) throw misconfigured(`a queue does not exist: ${text}`, cause);
}

function toMessage(exchange: string, topic: string, properties: Properties, body: Buffer): BrokerMessage {
  const timestamp = new Date(Number(properties.timestamp) * 1000);
  return new BrokerMessage({
    body,
    exchange,
    topic,
    properties,
    headers: textHeaders(properties.headers),
    id: properties.messageId as string | undefined,
    timestamp: timestamp.getTime() >= 0 ? timestamp : undefined,
  });
}
