// The part of Confluent's client that the SDK uses. The package is no development dependency, because an
// installation from Git would then download its binary. `.ci/confluent/check-types` compiles the source
// against the real declarations.

declare module "@confluentinc/kafka-javascript" {
  import type { Buffer } from "node:buffer";
  import type { EventEmitter } from "node:events";

  type Callback<T> = (error: LibrdKafkaError | null, result: T) => void;

  export interface ProducerGlobalConfig {
    "bootstrap.servers"?: string;
  }

  export interface ProducerTopicConfig {
    "delivery.timeout.ms"?: number;
  }

  export interface ConsumerGlobalConfig {
    "session.timeout.ms"?: number;
  }

  export interface LibrdKafkaError {
    code: number;
    message: string;
  }

  export interface TopicPartition {
    topic: string;
    partition: number;
  }

  export interface TopicPartitionOffset extends TopicPartition {
    offset: number;
  }

  export type MessageHeader = Record<string, Buffer | string>;

  export interface Message extends TopicPartitionOffset {
    key?: Buffer | string | null;
    value: Buffer | null;
    timestamp?: number;
    headers?: MessageHeader[];
  }

  export interface TopicDescription {
    name: string;
    topicId: { mostSignificantBits: bigint; leastSignificantBits: bigint };
    partitions: { partition: number }[];
    error?: LibrdKafkaError;
  }

  class Client extends EventEmitter {
    constructor(settings: object);
    connect(options: { allTopics: boolean; timeout: number }, done: Callback<unknown>): this;
  }

  export class Producer extends Client {
    disconnect(flushMs: number, done: Callback<unknown>): this;
    setPollInBackground(enabled: boolean): void;
    produce(
      topic: string,
      partition: number,
      value: Buffer | null,
      key: Buffer | null,
      timestamp: null,
      opaque: unknown,
      headers: MessageHeader[],
    ): unknown;
  }

  export class KafkaConsumer extends Client {
    assign(partitions: TopicPartition[]): this;
    assignments(): TopicPartition[];
    commit(offsets: TopicPartitionOffset[]): this;
    committed(timeoutMs: number, done: Callback<TopicPartitionOffset[]>): this;
    consume(limit: number, done: Callback<Message[]>): void;
    disconnect(done: Callback<unknown>): this;
    pause(partitions: TopicPartition[]): unknown;
    position(): TopicPartitionOffset[];
    queryWatermarkOffsets(topic: string, partition: number, ms: number, done: Callback<{ highOffset: number }>): unknown;
    resume(partitions: TopicPartition[]): unknown;
    setDefaultConsumeTimeout(ms: number): void;
    subscribe(topics: string[]): this;
    subscription(): string[];
    unassign(): this;
    unsubscribe(): this;
  }

  export interface IAdminClient {
    describeTopics(topics: string[], options: { timeout: number }, done: Callback<TopicDescription[]>): void;
  }

  const library: {
    AdminClient: { createFrom(client: Producer): IAdminClient };
    CODES: { ERRORS: Record<string, number> };
    KafkaConsumer: typeof KafkaConsumer;
    Producer: typeof Producer;
  };
  export default library;
}
