package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import io.kvonce.GiveUp;
import io.micrometer.core.instrument.MeterRegistry;
import java.io.UncheckedIOException;
import java.math.BigInteger;
import java.net.ConnectException;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.header.Headers;
import org.apache.kafka.common.serialization.Deserializer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.CommonErrorHandler;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.kafka.listener.RecordInterceptor;
import org.springframework.kafka.support.serializer.ErrorHandlingDeserializer;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.util.backoff.FixedBackOff;

class KafkaTest extends BrokerContract<KafkaBroker> {
    KafkaTest() throws Exception {
        super(new KafkaBroker(), Plain.class);
    }

    static class Plain extends Scripted {
        @KafkaListener(id = "${test.name}", topics = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    @Test
    void ignoresAbortedRecords() throws Exception {
        try (var producer = broker.producer(Map.of("transactional.id", name))) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(name, 0, null, "aborted".getBytes(UTF_8))).get();
            producer.abortTransaction();
        }
        send("a");
        start(Plain.class);
        awaitLedger("a");
    }

    private long committedOffset() throws Exception {
        var committed = broker.admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get()
                .get(new TopicPartition(name, 0));
        return committed == null ? 0 : committed.offset();
    }

    @Test
    void keepsPollingWhileAPartitionWaits() throws Exception {
        List<Long> offsets = new CopyOnWriteArrayList<>();
        script.action = body -> {
            offsets.add(committedOffset());
            if (body.equals("b")) {
                throw new RetryLater("maintenance");
            }
        };
        send("a", "b", "c");
        start(Plain.class, "kvonce.retry.initial-delay=1h", "kvonce.retry.max-delay=1h");
        awaitLog("maintenance");
        assertThat(offsets.get(0)).as("the committed offset during the first record's transaction").isZero();
        broker.producer.send(new ProducerRecord<>(name, 1, null, "other".getBytes(UTF_8))).get();
        awaitLedger("a", "other");
        app.close();
        assertThat(committedOffset()).isOne();
    }

    @Test
    void dropsLabelsThatDoNotFit() throws Exception {
        broker.delete(target);
        NewTopic small = new NewTopic(target, 1, (short) 1).configs(Map.of("max.message.bytes", "450"));
        broker.admin.createTopics(List.of(small)).all().get();
        eventually(() -> assertThat(broker.admin.listTopics().names().get()).contains(target));
        script.fail("a", new GiveUp(new BigInteger(4000, new Random(1)).toString(36)));
        send("a");
        start(Plain.class);
        assertThat(awaitLetters("HANDLER_FAILED").get(0).headers()).containsKey("kvonce-consumer")
                .doesNotContainKey("kvonce-reason");
    }

    static class Existing {
        final List<Object> recovered = new CopyOnWriteArrayList<>();
        final List<String> intercepted = new CopyOnWriteArrayList<>();

        @KafkaListener(groupId = "${test.name}-old", topics = "${test.name}", properties = "auto.offset.reset=earliest")
        void on(String body) {
            throw new IllegalStateException(body);
        }

        @Bean
        CommonErrorHandler handler() {
            return new DefaultErrorHandler((record, e) -> recovered.add(record.value()), new FixedBackOff(0, 0));
        }

        @Bean
        RecordInterceptor<Object, Object> interceptor() {
            return (record, consumer) -> {
                intercepted.add(consumer.groupMetadata().groupId() + " " + record.value());
                return record;
            };
        }
    }

    @Test
    void leavesOtherListenersAloneAndKeepsInterceptors() throws Exception {
        script.fail("a", new ClassCastException());
        send("a");
        start(List.of(Plain.class, Existing.class), "spring.kafka.listener.observation-enabled=true");
        awaitLetters("HANDLER_FAILED");
        awaitLog("Plain.on: the starter's retries and dead letters replace " + DefaultErrorHandler.class.getName());
        assertThat(app.getBean(MeterRegistry.class).get("spring.kafka.listener").tag("error", "ClassCastException")
                .timer().count()).isGreaterThanOrEqualTo(2);
        Existing existing = app.getBean(Existing.class);
        eventually(() -> assertThat(existing.recovered).containsExactly("a"));
        assertThat(existing.intercepted).contains(name + " a", name + "-old a");
        script.repair();
        assertThat(replay()).isEqualTo(Map.of("applied", 1L));
    }

    /** Like a JSON deserializer, it ignores some bytes and removes a type header. */
    static class Lossy implements Deserializer<String> {
        private final AtomicInteger outage = new AtomicInteger(4);

        @Override
        public String deserialize(String topic, Headers headers, byte[] data) {
            headers.remove("type");
            return deserialize(topic, data);
        }

        @Override
        public String deserialize(String topic, byte[] data) {
            if (outage.getAndDecrement() > 0) {
                throw new UncheckedIOException(new ConnectException("the schema registry is down"));
            }
            return Integer.valueOf(new String(data, UTF_8)).toString();
        }

        @Bean
        DefaultKafkaConsumerFactory<?, ?> factory() {
            return new DefaultKafkaConsumerFactory<>(Map.of("bootstrap.servers", server("KAFKA")),
                    new StringDeserializer(), new ErrorHandlingDeserializer<>(this));
        }
    }

    @Test
    void usesTheOriginalBytesWithAnyDeserializer() throws Exception {
        byte[] malformed = {(byte) 0xff, 0};
        send("7", "007");
        broker.send(name, malformed, Map.of("type", "number"));
        broker.send(name, null, Map.of());
        start(List.of(Plain.class, Lossy.class));
        Broker.Stored letter = awaitLetters("CONFLICT", "INVALID_ARGUMENT", "INVALID_ARGUMENT").get(1);
        assertThat(letter.body()).isEqualTo(malformed);
        assertThat(letter.headers()).containsAllEntriesOf(
                Map.of("type", "number", "kvonce-topic", name, "kvonce-partition", "0", "kvonce-offset", "2"));
        assertThat(database.queryForList("SELECT fingerprint = sha256('7') FROM kvonce_inbox_messages", Boolean.class))
                .containsExactly(true);
    }
}
