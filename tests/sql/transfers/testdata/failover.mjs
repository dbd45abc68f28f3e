// The failover test's relay and worker in TypeScript. The argument names the adapter's module.

import { SqlConsumer, SqlInbox, SqlOutbox } from "kvonce";
import pg from "pg";

const { env } = process;
const queue = env.FAILOVER_QUEUE;
const addresses = env.FAILOVER_ADDRESSES.split(",");
const onKafka = env.FAILOVER_BROKER === "kafka";
const [, adapterName] = process.argv;
const adapter = await import(`kvonce/${adapterName}`);
const config = adapterName === "kafka" ? { brokers: addresses } : { "bootstrap.servers": env.FAILOVER_ADDRESSES };
const pool = new pg.Pool({ connectionString: env.FAILOVER_DATABASE });

function relay() {
  const { publish } = onKafka
    ? new adapter.KafkaPublisher(config)
    : new adapter.RabbitPublisher({ url: addresses, exchange: "" });
  return new SqlOutbox("postgres", "transfers").relay(pool, publish);
}

function work() {
  const source = onKafka
    ? new adapter.KafkaSource(config, { groupId: queue, topics: [queue], deadLetterTopic: `${queue}-dead` })
    : new adapter.RabbitSource({ url: addresses, queue, deadLetterQueue: `${queue}-dead`, maxRedeliveries: null });
  return new SqlConsumer(new SqlInbox("postgres", "credit"), pool, {
    key: (message) => message.headers["Idempotency-Key"],
    async handler(client, message) {
      await client.query("CALL credit($1)", [message.json()]);
    },
  }).run(source);
}

process.stdin.on("close", () => process.exit(1)).resume();
await (env.FAILOVER_ROLE === "relay" ? relay() : work());
process.exit(1);
