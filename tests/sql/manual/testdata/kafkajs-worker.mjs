// worker.mjs
// The manual's Kafka worker, with KafkaJS. The first line names the copy that the tests run.
import { KafkaSource } from "kvonce/kafka";
import { consumer } from "./debits.mjs";

const config = { brokers: process.env.KAFKA_BROKERS.split(",") };
const source = new KafkaSource(config, {
  groupId: "debits", topics: ["payments"], deadLetterTopic: "payments-dead", skipTombstones: true,
});
await consumer.run(source);
process.exit(); // An open pool would keep the process alive.
