package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.kvonce.Event;
import java.io.IOException;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.errors.InterruptException;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.jspecify.annotations.Nullable;
import org.springframework.kafka.core.ProducerFactory;

/** Publishes with a producer of its own, which has the address and credentials of the application's. */
final class KafkaPublisher implements OutboxPublisher {
    /**
     * The application's producer settings that the outbox does not inherit. They expect the
     * application's types, spread one order key over several partitions, or can conflict with
     * acks=all.
     */
    private static final Set<String> IGNORED = Set.of("key.serializer", "value.serializer", "interceptor.classes",
            "transactional.id", "transaction.two.phase.commit.enable", "partitioner.class", "partitioner.ignore.keys",
            "retries", "max.in.flight.requests.per.connection", "buffer.memory");

    private final Map<String, Object> config;
    private final Lock connecting = new ReentrantLock();
    private final AtomicReference<@Nullable Producer<byte[], byte[]>> shared = new AtomicReference<>();

    KafkaPublisher(OutboxProperties properties, Object factory) {
        config = new HashMap<>(((ProducerFactory<?, ?>) factory).getConfigurationProperties());
        config.keySet().removeAll(IGNORED);
        config.computeIfPresent("client.id", (name, id) -> id + "-outbox");
        // A record must expire with its attempt, or the retries of an outage would pile up as duplicates.
        int timeout = (int) properties.publishTimeout().toMillis();
        config.putAll(Map.of("acks", "all", "linger.ms", 0, "max.request.size", 2 << 20, "max.block.ms", timeout / 4,
                "request.timeout.ms", timeout / 2, "delivery.timeout.ms", timeout * 3 / 4));
    }

    @Override
    public void publish(Event event) throws IOException, InterruptedException {
        byte[] key = Objects.requireNonNullElse(event.orderKey(), event.key()).getBytes(UTF_8);
        ProducerRecord<byte[], byte[]> record = new ProducerRecord<>(event.topic(), key, event.body());
        event.allHeaders().forEach((name, value) -> record.headers().add(name, value.getBytes(UTF_8)));
        Producer<byte[], byte[]> producer = producer();
        try {
            producer.send(record).get();
        } catch (ExecutionException e) {
            throw new IOException("Kafka did not confirm the event; check the brokers, the topic and its ACLs: "
                    + e.getCause(), e.getCause());
        } catch (KafkaException e) { // A producer in an error state throws instead of failing the future.
            if (!(e instanceof InterruptException)) {
                discard(producer);
            }
            throw e;
        }
    }

    /** Creating a producer fails while the brokers' names cannot be resolved. */
    private Producer<byte[], byte[]> producer() throws InterruptedException {
        connecting.lockInterruptibly();
        try {
            Producer<byte[], byte[]> producer = shared.get();
            if (producer == null) {
                producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
                shared.set(producer);
            }
            return producer;
        } catch (KafkaException e) { // The relay stores only the message, and the reason is in the cause.
            throw new KafkaException(e.getMessage() + ": " + e.getCause(), e);
        } finally {
            connecting.unlock();
        }
    }

    private void discard(@Nullable Producer<byte[], byte[]> producer) {
        if (producer != null && shared.compareAndSet(producer, null)) {
            producer.close(Duration.ZERO);
        }
    }

    @Override
    public void disconnect() {
        discard(shared.get());
    }
}
