// Combines the user's settings of librdkafka with those that the SDK needs.

import { invalid } from "../core/errors.js";
import type { SourceOptions } from "./kafka-options.js";

export type Settings = Record<string, unknown>;

const DEFAULTS = {
  "socket.timeout.ms": 15_000, // A request to a hung broker would delay a failover by a minute.
  "topic.metadata.refresh.interval.ms": 30_000, // finds new leaders and partitions
};

const FORCED = {
  "allow.auto.create.topics": false,
  dr_cb: undefined,
  dr_msg_cb: undefined,
  event_cb: undefined,
  offset_commit_cb: undefined,
  rebalance_cb: undefined,
};

const PRODUCER_DEFAULTS = {
  partitioner: "murmur2_random", // as in Go, Java and KafkaJS
  "linger.ms": 1,
  "batch.size": 16_384, // as in Java; a topic's size limit applies to whole batches
  "delivery.timeout.ms": 15_000, // below the relay's publishTimeoutMs
  "message.max.bytes": 1_000_000_000, // The topic has the limit that matters.
  "topic.metadata.propagation.max.ms": 2000,
};

const PRODUCER_FORCED = { acks: "all", "enable.idempotence": true, "delivery.report.only.error": false, dr_cb: true };

const CONSUMER_DEFAULTS = {
  "isolation.level": "read_committed",
  // Pausing a partition discards what was prefetched, and resuming it waits for the current fetch.
  "queued.max.messages.kbytes": 8192,
  "fetch.queue.backoff.ms": 50,
  "fetch.wait.max.ms": 100,
};

const CONSUMER_FORCED = { "enable.auto.commit": false, "enable.auto.offset.store": false, offset_commit_cb: true };

export function checkConfig(config: object): Settings {
  const own: Settings = { ...config };
  if ("kafkaJS" in own || !(own["bootstrap.servers"] ?? own["metadata.broker.list"])) {
    throw invalid('config must be the settings of librdkafka, with "bootstrap.servers" and without a kafkaJS block');
  }
  if (own["transactional.id"]) {
    throw invalid("remove transactional.id, because records are published outside Kafka's transactions");
  }
  return own;
}

export function publisherSettings(own: Settings): Settings {
  return combine(PRODUCER_DEFAULTS, own, PRODUCER_FORCED);
}

/** The original may have fit only because it was compressed, and a topic's size limit applies to whole batches. */
export function letterSettings(own: Settings): Settings {
  const forced = { ...PRODUCER_FORCED, "batch.num.messages": 1 };
  return combine({ ...PRODUCER_DEFAULTS, "compression.codec": "gzip" }, own, forced);
}

export function adminSettings(own: Settings): Settings {
  return combine({}, own, { "enable.idempotence": false, "enable.gapless.guarantee": false });
}

export function memberSettings(own: Settings, { groupId, fromBeginning = true }: SourceOptions): Settings {
  const fromOptions = { "group.id": groupId, "auto.offset.reset": fromBeginning ? "earliest" : "latest" };
  for (const [name, value] of Object.entries(fromOptions)) {
    if ((own[name] ?? value) !== value) throw invalid(`remove ${name}, and use the options groupId and fromBeginning`);
  }
  return combine(CONSUMER_DEFAULTS, own, { ...CONSUMER_FORCED, ...fromOptions, "enable.partition.eof": false });
}

export function replaySettings(member: Settings, groupId: string): Settings {
  const group = { "group.id": groupId, "group.instance.id": undefined, "auto.offset.reset": "earliest" };
  return combine({}, member, { ...CONSUMER_FORCED, ...group, "enable.partition.eof": true });
}

/** Many settings have two names. The library applies them in order, so the forced ones must come last. */
function combine(defaults: Settings, own: Settings, forced: Settings): Settings {
  const last: Settings = { ...FORCED, ...forced };
  const first = [DEFAULTS, defaults, own].flatMap((each) => Object.entries(each)).filter(([name]) => !(name in last));
  return Object.fromEntries([...first, ...Object.entries(last)].filter(([, value]) => value !== undefined));
}
