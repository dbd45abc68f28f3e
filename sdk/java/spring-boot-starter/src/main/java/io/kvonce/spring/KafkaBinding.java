package io.kvonce.spring;

import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.TopicPartition;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.framework.Advised;
import org.springframework.context.SmartLifecycle;
import org.springframework.kafka.listener.AbstractMessageListenerContainer;
import org.springframework.kafka.listener.AcknowledgingConsumerAwareMessageListener;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.MessageListener;
import org.springframework.kafka.listener.MessageListenerContainer;
import org.springframework.kafka.listener.RecordInterceptor;
import org.springframework.kafka.listener.adapter.AbstractDelegatingMessageListenerAdapter;
import org.springframework.kafka.support.Acknowledgment;
import org.springframework.kafka.support.KafkaHeaders;
import org.springframework.kafka.support.micrometer.KafkaListenerObservation;
import org.springframework.kafka.support.micrometer.KafkaRecordReceiverContext;

/** Stands between a Kafka container and Spring's listener, and returns only for a finished record. */
final class KafkaBinding extends AbstractDelegatingMessageListenerAdapter<MessageListener<Object, Object>>
        implements AcknowledgingConsumerAwareMessageListener<byte[], byte[]>, Binding {
    private final OnceListener listener;
    private final AbstractMessageListenerContainer<?, ?> container;
    private final KafkaRecords records;
    private final KafkaDeadLetters deadLetters;
    private final KafkaTopicIds topicIds;
    private final ObservationRegistry observations;
    private final KafkaBackOff backOff;
    private final RecordInterceptor<Object, Object> interceptor;
    private final Map<TopicPartition, Blocked> blocked = new ConcurrentHashMap<>();

    private record Blocked(long offset, Retries retries) {
    }

    @SuppressWarnings("unchecked")
    <K, V> KafkaBinding(OnceListener listener, AbstractMessageListenerContainer<K, V> container,
            ObservationRegistry observations) {
        super((MessageListener<Object, Object>) container.getContainerProperties().getMessageListener());
        this.listener = listener;
        this.container = container;
        ContainerProperties properties = container.getContainerProperties();
        records = new KafkaRecords(listener.method, container);
        deadLetters = new KafkaDeadLetters(listener, properties, records.config);
        topicIds = new KafkaTopicIds(listener, deadLetters.connection);
        RecordInterceptor<Object, Object> configured = Internals.call(container, "getRecordInterceptor");
        interceptor = configured == null ? (record, consumer) -> record : configured;
        this.observations = properties.isObservationEnabled() ? observations : ObservationRegistry.NOOP;
        backOff = new KafkaBackOff(observations);
        container.setRecordInterceptor(new ThreadState<>(interceptor, backOff));
        warnOfChanges(properties);
        container.setCommonErrorHandler(backOff);
        properties.setStopImmediate(true);
        if (properties.getAuthExceptionRetryInterval() == null) {
            properties.setAuthExceptionRetryInterval(Duration.ofSeconds(10));
        }
        if (delegate instanceof Advised advised) {
            advised.addAdvice((MethodInterceptor) Delivery::observeConversion);
            // Clear the container's advice chain, which already surrounds the delegate and must not
            // also surround this listener.
            properties.setAdviceChain();
        }
        NoObservations.installIn(delegate);
        properties.setMessageListener(this);
    }

    private void warnOfChanges(ContainerProperties properties) {
        if (container.getCommonErrorHandler() != null) {
            listener.method.warnOfErrorHandling(container.getCommonErrorHandler().getClass().getName());
        }
        if (properties.getObservationConvention() != null || properties.getMicrometerTagsProvider() != null) {
            listener.method.warnOnce("the container's observation convention or tags provider gets each record's key "
                    + "and value as bytes", "make it use only the topic and the headers, or decode those bytes");
        }
    }

    /** Hides Spring's adapter, so that the container ends each observation. See {@link NoObservations}. */
    @Override
    public MessageListener<Object, Object> getDelegate() {
        return (AcknowledgingConsumerAwareMessageListener<Object, Object>) delegate::onMessage;
    }

    @Override
    public void onMessage(ConsumerRecord<byte[], byte[]> record, @Nullable Acknowledgment acknowledgment,
            @Nullable Consumer<?, ?> consumer) {
        topicIds.checkSoon(record.topic());
        TopicPartition partition = KafkaBackOff.partition(record);
        Blocked earlier = blocked.remove(partition);
        if (earlier != null && earlier.offset != record.offset()) {
            earlier.retries.release();
            earlier = null;
        }
        Retries retries = earlier == null ? new Retries(listener) : earlier.retries;
        Duration delay = retries.attempt(KafkaRecords.delivery(listener, record),
                () -> invoke(record, Objects.requireNonNull(consumer), retries.attempts), deadLetters.writer(record));
        if (delay == null) {
            KafkaPolls.finish(record, Objects.requireNonNull(consumer));
        } else {
            blocked.put(partition, new Blocked(record.offset(), retries));
        }
        if (delay != null || retries.verdict() != null) {
            throw backOff.fail(Objects.requireNonNull(retries.error()), delay);
        }
    }

    /** The application's interceptor runs here, because it expects deserialized records. */
    @SuppressWarnings("unchecked")
    private void invoke(ConsumerRecord<byte[], byte[]> raw, Consumer<?, ?> source, int attempt) {
        Consumer<Object, Object> consumer = (Consumer<Object, Object>) source;
        ConsumerRecord<Object, Object> record = records.deserialize(raw);
        if (container.getContainerProperties().isDeliveryAttemptHeader()) {
            record.headers().add(KafkaHeaders.DELIVERY_ATTEMPT,
                    ByteBuffer.allocate(Integer.BYTES).putInt(attempt).array());
        }
        try {
            ConsumerRecord<Object, Object> intercepted = interceptor.intercept(record, consumer);
            if (intercepted != null) {
                delegate.onMessage(intercepted, null, consumer);
            }
            interceptor.success(record, consumer);
        } catch (RuntimeException e) {
            interceptor.failure(record, e, consumer);
            throw e;
        } finally {
            interceptor.afterRecord(record, consumer);
        }
    }

    /** Keeps the failure counts, because a rebalance often returns the same partitions. */
    @Override
    public void onPartitionsRevoked(@Nullable Collection<TopicPartition> partitions) {
        if (partitions != null) {
            partitions.stream().map(blocked::get).filter(Objects::nonNull).forEach(entry -> entry.retries.release());
        }
        super.onPartitionsRevoked(partitions);
    }

    @Override
    public List<String> missingTargets() throws InterruptedException {
        return deadLetters.missing();
    }

    @Override
    public void replay(OnceListener owner, java.util.function.Consumer<String> outcomes) {
        deadLetters.read((copy, consumer) -> {
            ConsumerRecord<byte[], byte[]> record = KafkaDeadLetters.restore(copy);
            Letter letter = Letter.of(KafkaRecords.headers(copy)::get, copy.timestamp());
            outcomes.accept(record == null ? "unlabeled" : owner.replay(letter, deadLetters.isSource(record.topic()),
                    KafkaRecords.delivery(owner, record),
                    () -> observation(record).observe(() -> invoke(record, consumer, 1)), deadLetters.writer(record)));
        });
    }

    /** A replay needs the container's observation too, because its baggage can select a tenant. */
    private Observation observation(ConsumerRecord<?, ?> record) {
        return KafkaListenerObservation.LISTENER_OBSERVATION.observation(
                container.getContainerProperties().getObservationConvention(),
                KafkaListenerObservation.DefaultKafkaListenerObservationConvention.INSTANCE,
                () -> new KafkaRecordReceiverContext(record, container.getListenerId(), null, container.getGroupId(),
                        () -> null), observations);
    }

    void warnIfDeadLettersReach(MessageListenerContainer other) {
        Stream.ofNullable(other.getContainerProperties().getTopics()).flatMap(Stream::of).filter(deadLetters::isTarget)
                .forEach(topic -> listener.method.warnOnce("its dead letters in " + topic + " also reach the "
                        + "@DltHandler of group " + other.getGroupId(), "set deadLetters to a topic of its own"));
    }

    @Override
    public boolean hasCrashed() {
        return !container.isInExpectedState();
    }

    @Override
    public SmartLifecycle container() {
        return container;
    }

    @Override
    public void close() {
        topicIds.close();
        deadLetters.close();
        records.close();
    }

    private record ThreadState<K, V>(RecordInterceptor<?, ?> target, KafkaBackOff backOff)
            implements RecordInterceptor<K, V> {
        @Override
        public ConsumerRecord<K, V> intercept(ConsumerRecord<K, V> record, Consumer<K, V> consumer) {
            return record;
        }

        @Override
        public void afterRecord(ConsumerRecord<K, V> record, Consumer<K, V> consumer) {
            backOff.reset();
        }

        @Override
        public void setupThreadState(Consumer<?, ?> consumer) {
            target.setupThreadState(consumer);
        }

        /** Spring calls this between any two polls, even after an exception. */
        @Override
        public void clearThreadState(Consumer<?, ?> consumer) {
            backOff.reset();
            KafkaPolls.rewind(consumer);
            target.clearThreadState(consumer);
        }
    }
}
