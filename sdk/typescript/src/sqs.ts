// Connects a consumer to the SQS batches of AWS Lambda.

import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";

import type { Consumer } from "./consumer/consumer.js";
import { BrokerMessage, CODE_HEADER, CONSUMER_HEADER, describe, type Labels } from "./consumer/message.js";
import { REASON_HEADER } from "./consumer/message.js";
import { invalid, RetryLater } from "./core/errors.js";
import { checkFields } from "./core/validate.js";

/** For the deletions and the response. */
const RESERVE_MS = 1000;
const MAX_ATTRIBUTES = 10;
const MAX_DELETIONS = 10;

export interface SqsRecord {
  messageId: string;
  receiptHandle: string;
  body: string;
  eventSourceARN: string;
  attributes: { MessageGroupId?: string | undefined; SentTimestamp?: string };
  messageAttributes?: Record<
    string,
    { dataType: string; stringValue?: string | undefined; binaryValue?: string | undefined }
  >;
}

/** The class `SQS` of `@aws-sdk/client-sqs`. */
export interface Sqs {
  sendMessage(request: { QueueUrl: string | undefined; MessageBody: string | undefined }): Promise<unknown>;
  deleteMessageBatch(request: {
    QueueUrl: string | undefined;
    Entries: { Id: string | undefined; ReceiptHandle: string | undefined }[] | undefined;
  }): Promise<unknown>;
}

export interface LambdaOptions {
  deadLetterQueueUrl: string;
  /**
   * Set this only if the event source mapping has ReportBatchItemFailures. Otherwise, the handler
   * deletes the finished messages itself, and throws RetryLater if others remain.
   */
  reportBatchItemFailures?: boolean | undefined;
}

export type LambdaHandler = (
  event: { Records: SqsRecord[] },
  context: { getRemainingTimeInMillis(): number },
) => Promise<{ batchItemFailures: { itemIdentifier: string }[] }>;

/** Returns a Lambda handler that attempts each record once, as long as time remains. */
export function lambdaHandler<C>(consumer: Consumer<C>, sqs: Sqs, options: LambdaOptions): LambdaHandler {
  checkFields("options", options, ["deadLetterQueueUrl", "reportBatchItemFailures"]);
  if (typeof sqs.sendMessage !== "function") throw invalid("sqs must be an instance of SQS, and not of SQSClient");
  if (!/^https?:\/\//.test(options.deadLetterQueueUrl)) {
    throw invalid("deadLetterQueueUrl must be the URL of a queue, and not its name or ARN");
  }
  return async (event, context) => {
    const batch = new Batch(consumer, sqs, options.deadLetterQueueUrl);
    for (const record of event.Records) await batch.add(record, context.getRemainingTimeInMillis());
    if (batch.unfinished.length > 0 && !options.reportBatchItemFailures) {
      await batch.deleteFinished();
      throw new RetryLater(`${batch.unfinished.length} of ${event.Records.length} messages remain in the queue`);
    }
    return { batchItemFailures: batch.unfinished.map((record) => ({ itemIdentifier: record.messageId })) };
  };
}

class Batch<C> {
  readonly unfinished: SqsRecord[] = [];
  readonly #finished: SqsRecord[] = [];
  readonly #blockedGroups = new Set<string | undefined>();
  /** The first record always runs, however short the function's timeout is. */
  #neededMs = 0;

  constructor(
    private readonly consumer: Consumer<C>,
    private readonly sqs: Sqs,
    private readonly deadLetterUrl: string,
  ) {}

  async add(record: SqsRecord, remainingMs: number): Promise<void> {
    const group = record.attributes.MessageGroupId;
    if (remainingMs >= this.#neededMs && !this.#blockedGroups.has(group) && (await this.#attempt(record))) {
      this.#finished.push(record);
      return;
    }
    this.unfinished.push(record);
    if (record.eventSourceARN.endsWith(".fifo")) this.#blockedGroups.add(group);
  }

  /** A message that SQS fails to delete comes back as a duplicate. */
  async deleteFinished(): Promise<void> {
    while (this.#finished[0]) {
      const url = this.#sourceUrl(this.#finished[0]);
      const records = this.#finished.splice(0, MAX_DELETIONS);
      const entries = records.map((record, i) => ({ Id: `${i}`, ReceiptHandle: record.receiptHandle }));
      await this.sqs.deleteMessageBatch({ QueueUrl: url, Entries: entries });
    }
  }

  #sourceUrl(record: SqsRecord): string {
    return [...this.deadLetterUrl.split("/").slice(0, -2), ...record.eventSourceARN.split(":").slice(-2)].join("/");
  }

  async #attempt(record: SqsRecord): Promise<boolean> {
    if (this.#sourceUrl(record) === this.deadLetterUrl) {
      throw invalid("the dead-letter queue must not be the function's source");
    }
    const started = performance.now();
    const decision = await this.consumer.attempt(toMessage(record));
    const isFinished = decision.needsDeadLetter ? await this.#copy(record, decision.headers) : !decision.retry;
    this.#neededMs = Math.max(this.#neededMs, performance.now() - started + RESERVE_MS);
    return isFinished;
  }

  async #copy(record: SqsRecord, labels: Labels): Promise<boolean> {
    // SQS would drop a second copy with the same ID.
    const fifo = this.deadLetterUrl.endsWith(".fifo") && {
      MessageGroupId: record.attributes.MessageGroupId ?? record.messageId,
      MessageDeduplicationId: randomUUID(),
    };
    const own = ownAttributes(record);
    const added = Object.entries(labels).map(([name, text]): Attribute => [name, textValue("String", text)]);
    // Labels may exceed the size limit.
    for (const attributes of [[...own, ...added].slice(0, MAX_ATTRIBUTES), own]) {
      const content = { MessageBody: record.body, MessageAttributes: Object.fromEntries(attributes) };
      try {
        await this.sqs.sendMessage({ QueueUrl: this.deadLetterUrl, ...content, ...fifo });
        return true;
      } catch (error) {
        this.consumer.log.write("error", `cannot send a dead letter: ${describe(error)}`);
        if (!(error instanceof Error && error.name.startsWith("InvalidParameterValue"))) break;
      }
    }
    return false;
  }
}

type Attribute = [name: string, value: object];

function textValue(type: string, text: string): object {
  return { DataType: type, StringValue: text };
}

function ownAttributes(record: SqsRecord): Attribute[] {
  return Object.entries(record.messageAttributes ?? {})
    .filter(([name]) => ![CONSUMER_HEADER, REASON_HEADER, CODE_HEADER].includes(name))
    .map(([name, { dataType, stringValue = "", binaryValue = "" }]) => [
      name,
      dataType.startsWith("Binary")
        ? { DataType: dataType, BinaryValue: Buffer.from(binaryValue, "base64") }
        : textValue(dataType, stringValue),
    ]);
}

function toMessage(record: SqsRecord): BrokerMessage {
  const attributes = Object.entries(record.messageAttributes ?? {});
  return new BrokerMessage({
    body: record.body,
    headers: Object.fromEntries(attributes.map(([name, value]) => [name, value.stringValue ?? value.binaryValue])),
    topic: record.eventSourceARN.split(":").at(-1) ?? "",
    id: record.messageId,
    timestamp: new Date(Number(record.attributes.SentTimestamp ?? 0)),
    properties: { ...record },
  });
}
