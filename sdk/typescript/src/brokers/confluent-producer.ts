// Sends records with Confluent's client, and waits for each one's own confirmation.

import type { LibrdKafkaError, Producer as Client } from "@confluentinc/kafka-javascript";

import { invalid } from "../core/errors.js";
import { settleBy } from "../core/timing.js";
import { Connection, hasCode, type ProblemListener, toError } from "./confluent-client.js";
import { toHeaderList, toSendable } from "./confluent-record.js";
import type { Settings } from "./confluent-settings.js";
import type { NewRecord } from "./kafka-record.js";

const BY_KEY = -1;

type Settle = (failure: Error | undefined) => void;

export class Producer {
  readonly #connection: Connection;
  readonly #unconfirmed = new Map<Settle, Client>();
  /** A timeout does not report its reason, such as an expired certificate. */
  #lastProblem = "none";

  constructor(settings: Settings, report?: ProblemListener) {
    const note = (text: string): void => {
      this.#lastProblem = text;
      report?.(text);
    };
    this.#connection = new Connection(settings, note, (client) => {
      this.#listen(client);
    });
  }

  /** librdkafka checks combinations of settings only when it connects. */
  async connect(): Promise<void> {
    await this.#connection.open();
  }

  /** While no broker is connected, librdkafka's own timeout can come after the signal. */
  async sendUntil(topic: string, record: NewRecord, signal: AbortSignal | undefined): Promise<void> {
    const confirmed = this.send(topic, record).then(() => true);
    if (!(await settleBy(confirmed, Infinity, signal))) throw this.#timeout();
  }

  async send(topic: string, { key, value, headers }: NewRecord): Promise<void> {
    if (this.#connection.closing.aborted) throw invalid("the publisher is closed");
    const client = await this.#connection.open();
    try {
      const failure = await new Promise<Error | undefined>((settle) => {
        client.produce(topic, BY_KEY, value && toSendable(value), key && toSendable(key), null, settle, toHeaderList(headers));
        this.#unconfirmed.set(settle, client);
      });
      if (failure) throw failure;
    } catch (error) {
      if (hasCode(error, "ERR__FATAL")) this.#connection.discard(client); // It would reject every record.
      throw hasCode(error, "ERR__MSG_TIMED_OUT") ? this.#timeout({ cause: error }) : error;
    }
  }

  close(): Promise<void> {
    return this.#connection.close();
  }

  #timeout(options?: ErrorOptions): Error {
    return new Error(`Kafka has not confirmed the record (last warning: ${this.#lastProblem})`, options);
  }

  #listen(client: Client): void {
    client.on("delivery-report", (error: LibrdKafkaError | null, report: { offset?: number; opaque?: unknown }) => {
      this.#settle(report.opaque as Settle, error ? toError(error) : missingOffset(report));
    });
    client.on("disconnected", () => {
      for (const [settle, sender] of this.#unconfirmed) {
        if (sender === client) this.#settle(settle, new Error("the producer closed before Kafka confirmed the record"));
      }
    });
  }

  #settle(settle: Settle, failure: Error | undefined): void {
    if (this.#unconfirmed.delete(settle)) settle(failure);
  }
}

/**
 * When a request succeeds, librdkafka also confirms the partition's earlier records, without offsets. They
 * may be lost, because a broker accepts any sequence number from a producer that it does not know.
 */
function missingOffset({ offset }: { offset?: number }): Error | undefined {
  return (offset ?? -1) >= 0 ? undefined : new Error("Kafka returned no offset, so the record may not be stored");
}
