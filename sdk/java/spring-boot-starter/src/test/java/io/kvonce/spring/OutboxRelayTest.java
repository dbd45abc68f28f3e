package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.rabbitmq.client.GetResponse;
import io.kvonce.Event;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.utils.Utils;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.context.annotation.Bean;

class OutboxRelayTest extends OutboxServers {
    private static final byte[] BINARY = {0, -1, -2, 10};
    /** The tests' usual user cannot declare queues or write to a named exchange. */
    private static final String OWNER = "spring.rabbitmq.addresses=amqp://admin:admin@" + server("RABBITMQ");

    private List<ConsumerRecord<String, byte[]>> records(int count) {
        List<ConsumerRecord<String, byte[]>> found = new ArrayList<>();
        try (var consumer = new KafkaConsumer<>(Map.of("bootstrap.servers", server("KAFKA"), "auto.offset.reset",
                "earliest", "fetch.max.wait.ms", 10), new StringDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(List.of(new TopicPartition(name, 0), new TopicPartition(name, 1)));
            eventually(() -> {
                consumer.poll(Duration.ofMillis(100)).forEach(found::add);
                assertThat(found).hasSizeGreaterThanOrEqualTo(count);
            });
        }
        return found;
    }

    @Test
    void kafkaGetsTheCommittedBytesInOrderWhateverTheProducerSettings(CapturedOutput log) throws Exception {
        try (KafkaBroker kafka = new KafkaBroker()) {
            kafka.create(name);
        }
        startOutbox("kafka", List.of(),
                "spring.kafka.producer.value-serializer=org.apache.kafka.common.serialization.LongSerializer",
                "spring.kafka.producer.properties.transactional.id=tx-" + name,
                "spring.kafka.producer.properties.partitioner.class="
                        + "org.apache.kafka.clients.producer.RoundRobinPartitioner");
        transactions().executeWithoutResult(status -> {
            outbox().add(event("rolled back"));
            status.setRollbackOnly();
        });
        commit(Event.of("binary", name, BINARY).withHeaders(Map.of("Tenant", "ü")));
        commit(IntStream.range(0, 6).mapToObj(i -> event("e" + i).withOrderKey("alice")).toArray(Event[]::new));

        List<ConsumerRecord<String, byte[]>> records = records(7);
        assertThat(records).allMatch(record ->
                record.partition() == Utils.toPositive(Utils.murmur2(record.key().getBytes(UTF_8))) % 2);
        assertThat(records).filteredOn(record -> record.key().equals("alice"))
                .allMatch(record -> "alice".equals(KafkaRecords.headers(record).get("Order-Key")))
                .map(record -> new String(record.value(), UTF_8))
                .containsSubsequence("e0", "e1", "e2", "e3", "e4", "e5");
        assertThat(records).filteredOn(record -> !record.key().equals("alice")).isNotEmpty().allSatisfy(record -> {
            assertThat(record.key()).isEqualTo("binary");
            assertThat(record.value()).isEqualTo(BINARY);
            assertThat(KafkaRecords.headers(record)).isEqualTo(Map.of("Idempotency-Key", "binary", "Tenant", "ü"));
        });
        awaitEmptyOutbox();
        assertThatThrownBy(() -> commit(Event.of("k", "no spaces", ""))).hasMessageContaining("a Kafka topic must");

        app.close();
        assertThat(database.queryForList("SELECT owner FROM kvonce_outbox_relays", String.class)).containsExactly("");
        assertThat(log.getAll()).doesNotContain("did not stop cleanly");
    }

    @Test
    void kafkaMustConfirmEvenIfTheApplicationDoesNotWait() throws Exception {
        try (KafkaBroker kafka = new KafkaBroker()) {
            kafka.admin.createTopics(List.of(new NewTopic(name, 2, (short) 1)
                    .configs(Map.of("max.message.bytes", "1000")))).all().get();
        }
        startOutbox("kafka", List.of(), "spring.kafka.producer.acks=0");
        commit(Event.of("large", name, new byte[2000]).withOrderKey("a"), event("behind").withOrderKey("a"),
                event("other").withOrderKey("b"));
        awaitError("RecordTooLargeException");
        eventually(() -> assertThat(waiting()).containsExactly("large", "behind"));
        assertThat(records(1)).allMatch(record -> record.key().equals("b"));
    }

    @Test
    void startsWithoutItsBrokerAndKeepsTheEvent() throws Exception {
        try (ServerSocket silent = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"))) {
            startOutbox("kafka", List.of(), "spring.kafka.bootstrap-servers=127.0.0.1:" + silent.getLocalPort(),
                    "kvonce.outbox.publish-timeout=1s");
            commit(event("kept"));
            awaitError("check");
            app.close();
        }
        assertThat(waiting()).containsExactly("kept");
    }

    @Test
    void rabbitMustRouteAndConfirmAPersistentMessage() throws Exception {
        try (RabbitBroker rabbit = new RabbitBroker()) {
            rabbit.channel.exchangeDeclare(name, "direct", false, true, Map.of());
            startOutbox("rabbitmq", List.of(), OWNER, "kvonce.outbox.exchange=" + name,
                    "spring.rabbitmq.publisher-confirm-type=correlated", "spring.rabbitmq.cache.channel.size=1",
                    "spring.rabbitmq.cache.channel.checkout-timeout=1ms");
            commit(Event.of("first", name, BINARY).withOrderKey("a").withHeaders(Map.of("content-type", "a/b")));
            awaitError("RabbitMQ returned the event");

            rabbit.channel.queueDeclare(name, true, false, false,
                    Map.of("x-max-length", 1, "x-overflow", "reject-publish"));
            rabbit.channel.queueBind(name, name, name);
            awaitEmptyOutbox();
            commit(event("second"));
            awaitError("RabbitMQ rejected the event");

            app.getBean(CachingConnectionFactory.class).resetConnection();
            GetResponse first = rabbit.channel.basicGet(name, true);
            assertThat(first.getBody()).isEqualTo(BINARY);
            assertThat(first.getProps().getMessageId()).isEqualTo("first");
            assertThat(first.getProps().getDeliveryMode()).isEqualTo(2);
            assertThat(first.getProps().getContentType()).isEqualTo("a/b");
            assertThat(first.getProps().getHeaders().entrySet()).map(Object::toString)
                    .containsExactlyInAnyOrder("Idempotency-Key=first", "Order-Key=a", "content-type=a/b");
            eventually(() -> assertThat(rabbit.channel.messageCount(name)).isOne());
            assertThatThrownBy(() -> commit(event("k").withHeaders(Map.of("CC", "x")))).hasMessageContaining("CC");
            rabbit.delete(name);
        }
    }

    static class DeclaredQueue {
        @Bean
        Queue queue(@Value("${test.name}") String name) {
            return new Queue(name);
        }
    }

    @Test
    void survivesAnOutageAtStartupAMissingTableAndAPause() throws Exception {
        setDatabaseUp(false);
        startOutbox("rabbitmq", List.of(DeclaredQueue.class), OWNER, IMPATIENT_POOL,
                "kvonce.outbox.allow-unroutable=true");
        awaitLog("The outbox is waiting for the database");
        setDatabaseUp(true);
        eventually(() -> assertThat(database.queryForList(
                "SELECT 1 FROM pg_tables WHERE tablename = 'kvonce_outbox_relays'")).isNotEmpty());
        eventually(() -> assertThat(database.queryForList("SELECT 1 FROM kvonce_outbox_relays")).isNotEmpty());

        database.execute("ALTER TABLE kvonce_outbox_events RENAME TO moved");
        awaitLog("the outbox relay has stopped");
        database.execute("ALTER TABLE moved RENAME TO kvonce_outbox_events");
        eventually(() -> assertThatCode(() -> commit(event("first"))).doesNotThrowAnyException());
        awaitEmptyOutbox();

        app.stop();
        app.start();
        eventually(() -> assertThatCode(() -> commit(event("second"), Event.of("discarded", name + "-none", "")))
                .doesNotThrowAnyException());
        awaitEmptyOutbox();
        try (RabbitBroker rabbit = new RabbitBroker()) {
            assertThat(rabbit.read(name)).map(stored -> new String(stored.body(), UTF_8)).contains("first", "second");
            rabbit.delete(name);
        }
    }
}
