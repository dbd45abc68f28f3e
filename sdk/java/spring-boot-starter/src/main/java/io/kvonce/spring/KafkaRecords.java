package io.kvonce.spring;

import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Properties;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.header.Headers;
import org.apache.kafka.common.header.internals.RecordHeaders;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.Deserializer;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.BeanUtils;
import org.springframework.core.log.LogAccessor;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.AbstractMessageListenerContainer;
import org.springframework.kafka.support.KafkaUtils;
import org.springframework.kafka.support.serializer.SerializationUtils;
import org.springframework.util.CollectionUtils;

/**
 * Makes a container consume bytes, and runs the application's deserializers afterwards. Fingerprints
 * and dead letters therefore have the original bytes, and a malformed record cannot fail a poll.
 */
final class KafkaRecords implements AutoCloseable {
    private static final LogAccessor LOG = new LogAccessor(KafkaRecords.class);

    /** The application's consumer settings. */
    final Map<String, Object> config;
    private final OnceMethod method;
    private final ConsumerFactory<?, ?> factory;
    private final boolean configures;
    /** Deserializers need not be safe for concurrent use, so each thread borrows its own. */
    private final Queue<Pair> idle = new ConcurrentLinkedQueue<>();

    private record Pair(Deserializer<?> key, Deserializer<?> value) {
    }

    KafkaRecords(OnceMethod method, AbstractMessageListenerContainer<?, ?> container) {
        this.method = method;
        factory = Objects.requireNonNull(Internals.field(container, "consumerFactory"));
        configures = factory instanceof DefaultKafkaConsumerFactory
                && Boolean.TRUE.equals(Internals.field(factory, "configureDeserializers"));
        Map<String, Object> overrides = new HashMap<>();
        CollectionUtils.mergePropertiesIntoMap(
                container.getContainerProperties().getKafkaConsumerProperties(), overrides);
        config = new HashMap<>(factory.getConfigurationProperties());
        config.putAll(overrides);
        method.require(!Boolean.parseBoolean(String.valueOf(config.get("enable.auto.commit")).strip()),
                "Kafka would commit offsets on its own", "set enable.auto.commit=false");
        idle.add(newPair());

        Properties properties = new Properties();
        properties.putAll(overrides);
        // Boot always sets read_uncommitted on the factory, so only the listener can choose it.
        properties.putIfAbsent("isolation.level", "read_committed");
        properties.put("auto.offset.reset", config.getOrDefault("auto.offset.reset", "earliest"));
        properties.put("key.deserializer", ByteArrayDeserializer.class.getName());
        properties.put("value.deserializer", ByteArrayDeserializer.class.getName());
        properties.put("interceptor.classes", withPollTracking(config.getOrDefault("interceptor.classes", "")));
        container.getContainerProperties().setKafkaConsumerProperties(properties);
        if (factory.getKeyDeserializer() != null || factory.getValueDeserializer() != null) {
            Internals.setField(container, "consumerFactory", withoutDeserializers(factory));
        }
    }

    private static String withPollTracking(Object interceptors) {
        Stream<?> configured = interceptors instanceof Collection<?> list ? list.stream() : Stream.of(interceptors);
        return Stream.concat(configured, Stream.of(KafkaPolls.Interceptor.class))
                .map(entry -> entry instanceof Class<?> type ? type.getName() : entry.toString())
                .filter(name -> !name.isBlank()).collect(Collectors.joining(","));
    }

    /** A factory's deserializer objects would override the container's properties. */
    private static <K, V> ConsumerFactory<K, V> withoutDeserializers(ConsumerFactory<K, V> original) {
        ConsumerFactory<K, V> copy = new DefaultKafkaConsumerFactory<>(original.getConfigurationProperties());
        original.getListeners().forEach(copy::addListener);
        original.getPostProcessors().forEach(copy::addPostProcessor);
        return copy;
    }

    static Delivery delivery(OnceListener listener, ConsumerRecord<byte[], byte[]> record) {
        Position position = Position.inKafka(record.topic(), record.partition(), record.offset());
        return new Delivery(listener, position, record.value(), headers(record), null);
    }

    static Map<String, @Nullable String> headers(ConsumerRecord<?, ?> record) {
        Map<String, @Nullable String> headers = new HashMap<>();
        record.headers().forEach(h -> headers.put(h.key(), h.value() == null ? null : Expressions.decode(h.value())));
        return headers;
    }

    ConsumerRecord<Object, Object> deserialize(ConsumerRecord<byte[], byte[]> raw) {
        Pair pair = Objects.requireNonNullElseGet(idle.poll(), this::newPair);
        try {
            // Deserializers remove type headers and listeners may change arrays, so they get copies.
            Headers headers = new RecordHeaders(raw.headers().toArray());
            ConsumerRecord<Object, Object> record = new ConsumerRecord<>(raw.topic(), raw.partition(), raw.offset(),
                    raw.timestamp(), raw.timestampType(), raw.serializedKeySize(), raw.serializedValueSize(),
                    raw.key() == null ? null : pair.key.deserialize(raw.topic(), headers, raw.key().clone()),
                    raw.value() == null ? null : pair.value.deserialize(raw.topic(), headers, raw.value().clone()),
                    headers, raw.leaderEpoch());
            rethrow(record, KafkaUtils.KEY_DESERIALIZER_EXCEPTION_HEADER);
            rethrow(record, KafkaUtils.VALUE_DESERIALIZER_EXCEPTION_HEADER);
            return record;
        } catch (RuntimeException e) {
            throw Failure.invalid("cannot deserialize the record", e);
        } finally {
            idle.add(pair);
        }
    }

    /** Throws what an ErrorHandlingDeserializer has caught. */
    private static void rethrow(ConsumerRecord<?, ?> record, String header) {
        RuntimeException caught = SerializationUtils.getExceptionFromHeader(record, header, LOG);
        if (caught != null) {
            throw caught;
        }
    }

    private Pair newPair() {
        return new Pair(deserializer(factory.getKeyDeserializer(), true),
                deserializer(factory.getValueDeserializer(), false));
    }

    private Deserializer<?> deserializer(@Nullable Deserializer<?> given, boolean isKey) {
        if (given != null) {
            if (configures) {
                given.configure(config, isKey);
            }
            return given;
        }
        String name = isKey ? "key.deserializer" : "value.deserializer";
        method.require(config.get(name) != null, "its consumer has no deserializer", "set " + name);
        Class<?> type = (Class<?>) ConfigDef.parseType(name, config.get(name), ConfigDef.Type.CLASS);
        Deserializer<?> created = (Deserializer<?>) BeanUtils.instantiateClass(type);
        created.configure(config, isKey);
        return created;
    }

    @Override
    public void close() {
        for (Pair pair = idle.poll(); pair != null; pair = idle.poll()) {
            pair.key.close();
            pair.value.close();
        }
    }
}
