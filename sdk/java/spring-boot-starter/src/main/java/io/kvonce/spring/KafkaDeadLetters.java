package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.time.Duration;
import java.time.Instant;
import java.time.format.DateTimeFormatter;
import java.time.format.DateTimeFormatterBuilder;
import java.time.format.DateTimeParseException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.ExecutionException;
import java.util.function.BiConsumer;
import java.util.function.Function;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerConfig;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RecordTooLargeException;
import org.apache.kafka.common.header.Headers;
import org.apache.kafka.common.header.internals.RecordHeaders;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.jspecify.annotations.Nullable;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.ListenerExecutionFailedException;
import org.springframework.kafka.support.KafkaUtils;

/** Writes and reads dead-letter topics, with the address and credentials of the listener's consumer. */
final class KafkaDeadLetters implements AutoCloseable {
    private static final String TOPIC = "kvonce-topic";
    private static final String PARTITION = "kvonce-partition";
    private static final String OFFSET = "kvonce-offset";
    /** In order of importance: a record near the size limit gets only the first few. */
    private static final List<String> LABELS =
            List.of(Letter.CONSUMER, TOPIC, PARTITION, OFFSET, Letter.TIMESTAMP, Letter.CODE, Letter.REASON);
    private static final DateTimeFormatter TIME = new DateTimeFormatterBuilder().appendInstant(3).toFormatter();
    private static final Duration TIMEOUT = Duration.ofSeconds(10);

    final Map<String, Object> connection;
    private final OnceListener listener;
    private final Set<String> topics = new TreeSet<>();
    private final @Nullable Pattern pattern;
    private final @Nullable String group;
    private final Set<String> targets = new TreeSet<>();
    private final DefaultKafkaProducerFactory<byte[], byte[]> producers;

    KafkaDeadLetters(OnceListener listener, ContainerProperties source, Map<String, Object> consumerConfig) {
        this.listener = listener;
        group = source.getGroupId() == null ? (String) consumerConfig.get("group.id") : source.getGroupId();
        pattern = source.getTopicPattern();
        Stream.ofNullable(source.getTopics()).flatMap(Stream::of).forEach(topics::add);
        Stream.ofNullable(source.getTopicPartitions()).flatMap(Stream::of).forEach(p -> topics.add(p.getTopic()));
        topics.forEach(topic -> targets.add(target(topic)));
        if (pattern != null) {
            targets.add(listener.target(""));
        }
        listener.method.require(!targets.contains("") && targets.stream().noneMatch(this::isSource),
                "it could consume its own dead letters", "set deadLetters to a topic that it does not consume");

        connection = new HashMap<>(consumerConfig);
        Set<String> consumerOnly = new HashSet<>(ConsumerConfig.configNames());
        consumerOnly.removeAll(ProducerConfig.configNames());
        consumerOnly.addAll(List.of("client.id", "interceptor.classes", "transactional.id"));
        connection.keySet().removeAll(consumerOnly);
        Map<String, Object> config = new HashMap<>(connection);
        // The original may have fitted into its topic only because it was compressed.
        config.putAll(Map.of("acks", "all", "linger.ms", 0, "compression.type", "gzip", "max.request.size", 32 << 20,
                "max.block.ms", 5_000, "request.timeout.ms", 10_000, "delivery.timeout.ms", 20_000,
                "client.id", "kvonce-dead-letters-" + UUID.randomUUID()));
        producers = new DefaultKafkaProducerFactory<>(config, new ByteArraySerializer(), new ByteArraySerializer());
    }

    boolean isSource(String topic) {
        return pattern == null ? topics.contains(topic) : pattern.matcher(topic).matches();
    }

    boolean isTarget(String topic) {
        return targets.contains(topic);
    }

    private String target(String topic) {
        return listener.target(topic + "-dlt");
    }

    Letter.Writer writer(ConsumerRecord<byte[], byte[]> record) {
        return (owner, reason) -> publish(record, owner, reason);
    }

    private void publish(ConsumerRecord<byte[], byte[]> record, String owner, Failure reason)
            throws InterruptedException {
        String target = target(record.topic());
        List<Object> values = List.of(owner, record.topic(), record.partition(),
                record.offset(), TIME.format(Instant.ofEpochMilli(record.timestamp())), reason.code, reason.reason());
        for (int labels = LABELS.size() + 1; ; labels--) {
            Headers headers = withoutLabels(record);
            for (int i = 0; i < Math.min(labels, LABELS.size()); i++) {
                headers.add(LABELS.get(i), values.get(i).toString().getBytes(UTF_8));
            }
            if (labels > LABELS.size()) {
                addSpringHeaders(headers, record, reason);
            }
            try (Producer<byte[], byte[]> producer = producers.createProducer()) {
                // Like Spring's recoverer, this keeps the partition if the target has it.
                Integer partition =
                        record.partition() < producer.partitionsFor(target).size() ? record.partition() : null;
                producer.send(new ProducerRecord<>(target, partition, record.key(), record.value(), headers)).get();
                return;
            } catch (ExecutionException | RuntimeException e) {
                if (labels == 0 || !(e.getCause() instanceof RecordTooLargeException)) {
                    producers.reset(); // Some errors disable a producer permanently.
                    throw Failure.waiting("cannot write to the dead-letter topic " + target
                            + "; check that it exists, its ACLs and its max.message.bytes", e);
                }
            }
        }
    }

    /** Spring's recoverer names its headers kafka_dlt-*, but for a {@code @DltHandler} they are kafka_*. */
    private void addSpringHeaders(Headers headers, ConsumerRecord<?, ?> record, Failure reason) {
        Map<String, byte[]> values = new TreeMap<>(Map.of(
                "original-topic", record.topic().getBytes(UTF_8),
                "original-partition", ByteBuffer.allocate(Integer.BYTES).putInt(record.partition()).array(),
                "original-offset", ByteBuffer.allocate(Long.BYTES).putLong(record.offset()).array(),
                "original-timestamp", ByteBuffer.allocate(Long.BYTES).putLong(record.timestamp()).array(),
                "original-timestamp-type", record.timestampType().toString().getBytes(UTF_8),
                "original-consumer-group", Objects.toString(group, "").getBytes(UTF_8),
                "exception-fqcn", ListenerExecutionFailedException.class.getName().getBytes(UTF_8),
                "exception-cause-fqcn", reason.original().getClass().getName().getBytes(UTF_8),
                "exception-message", reason.reason().getBytes(UTF_8),
                "exception-stacktrace", reason.stackTrace().getBytes(UTF_8)));
        for (String prefix : List.of("kafka_dlt-", "kafka_")) {
            values.forEach((name, value) -> {
                // A record that has been a dead letter before keeps its origin, which its key may use.
                if (name.startsWith("exception") || headers.lastHeader(prefix + name) == null) {
                    headers.remove(prefix + name).add(prefix + name, value);
                }
            });
        }
    }

    /** Returns the record that a dead letter is a copy of, or null if its origin is unknown. */
    static @Nullable ConsumerRecord<byte[], byte[]> restore(ConsumerRecord<byte[], byte[]> copy) {
        Function<String, String> label = name -> String.valueOf(KafkaRecords.headers(copy).get(name));
        try {
            return new ConsumerRecord<>(label.apply(TOPIC), Integer.parseInt(label.apply(PARTITION)),
                    Long.parseLong(label.apply(OFFSET)), Instant.parse(label.apply(Letter.TIMESTAMP)).toEpochMilli(),
                    copy.timestampType(), copy.serializedKeySize(), copy.serializedValueSize(), copy.key(),
                    copy.value(), withoutLabels(copy), Optional.empty());
        } catch (NumberFormatException | DateTimeParseException | ArithmeticException e) {
            return null;
        }
    }

    private static Headers withoutLabels(ConsumerRecord<?, ?> record) {
        Headers headers = new RecordHeaders(record.headers().toArray());
        LABELS.forEach(headers::remove);
        return headers;
    }

    List<String> missing() throws InterruptedException {
        List<String> missing = new ArrayList<>(targets);
        try (Consumer<byte[], byte[]> consumer = newConsumer()) {
            // A topic that the application has just created takes a moment to reach every broker.
            for (int i = 0; i < 6 && !missing.isEmpty(); i++) {
                Thread.sleep(200L * i);
                missing.removeIf(topic -> !consumer.partitionsFor(topic, TIMEOUT).isEmpty());
            }
        }
        return missing;
    }

    /** Reads the letters that exist now. It joins no group, and stores no offsets. */
    void read(BiConsumer<ConsumerRecord<byte[], byte[]>, Consumer<?, ?>> action) {
        KafkaUtils.setConsumerGroupId(group);
        try (Consumer<byte[], byte[]> consumer = newConsumer()) {
            List<TopicPartition> partitions = targets.stream().flatMap(topic -> consumer.partitionsFor(topic).stream())
                    .map(info -> new TopicPartition(info.topic(), info.partition())).toList();
            consumer.endOffsets(partitions).forEach((partition, end) -> {
                consumer.assign(List.of(partition));
                consumer.seekToBeginning(List.of(partition));
                for (long next = consumer.position(partition); next < end; next = consumer.position(partition)) {
                    consumer.poll(TIMEOUT.multipliedBy(3)).records(partition).stream()
                            .filter(record -> record.offset() < end).forEach(record -> action.accept(record, consumer));
                    if (consumer.position(partition) == next) {
                        throw Failure.waiting("Kafka returns no records from " + partition, null);
                    }
                }
            });
        } finally {
            KafkaUtils.clearConsumerGroupId();
        }
    }

    private Consumer<byte[], byte[]> newConsumer() {
        Map<String, Object> config = new HashMap<>(connection);
        config.putAll(Map.of("auto.offset.reset", "earliest", "isolation.level", "read_committed",
                "enable.auto.commit", false, "allow.auto.create.topics", false));
        config.compute("group.id", (name, none) -> group); // Listeners and interceptors may ask for it.
        return new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    @Override
    public void close() {
        producers.destroy();
    }
}
