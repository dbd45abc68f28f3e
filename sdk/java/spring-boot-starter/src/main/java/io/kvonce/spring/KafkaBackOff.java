package io.kvonce.spring;

import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.WakeupException;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.kafka.listener.CommonErrorHandler;
import org.springframework.kafka.listener.ListenerExecutionFailedException;
import org.springframework.kafka.listener.MessageListenerContainer;

/**
 * The error handler of one container. It skips only a record that is a dead letter. Otherwise it
 * rewinds, and pauses the record's partition. The consumer keeps polling, so it stays in its group
 * and serves its other partitions.
 */
final class KafkaBackOff implements CommonErrorHandler {
    private static final Logger LOG = LoggerFactory.getLogger(KafkaBackOff.class);

    private final ObservationRegistry observations;
    private final ThreadLocal<@Nullable Decision> current = new ThreadLocal<>();

    /** What follows the current record's failure: a retry after the delay, or without one, its commit. */
    private record Decision(Throwable error, @Nullable Duration delay) {
    }

    KafkaBackOff(ObservationRegistry observations) {
        this.observations = observations;
    }

    /** Returns the exception that makes Spring count a failure, and then call this handler. */
    RuntimeException fail(Throwable error, @Nullable Duration delay) {
        current.set(new Decision(error, delay));
        return new ListenerExecutionFailedException("the listener failed", error);
    }

    /** Must follow each record, so that no decision applies to another one. */
    void reset() {
        current.remove();
    }

    @Override
    public boolean seeksAfterHandling() {
        return !isAckAfterHandle();
    }

    @Override
    public boolean isAckAfterHandle() {
        Decision decision = current.get();
        return decision != null && decision.delay == null;
    }

    @Override
    public boolean handleOne(Exception error, ConsumerRecord<?, ?> record, Consumer<?, ?> consumer,
            MessageListenerContainer container) {
        observeError();
        return isAckAfterHandle();
    }

    @Override
    public void handleRemaining(Exception error, List<ConsumerRecord<?, ?>> records, Consumer<?, ?> consumer,
            MessageListenerContainer container) {
        Set<TopicPartition> assigned = new HashSet<>(consumer.assignment());
        for (ConsumerRecord<?, ?> record : records) {
            if (assigned.remove(partition(record))) {
                consumer.seek(partition(record), record.offset());
            }
        }
        Decision decision = current.get();
        if (decision == null || decision.delay == null) {
            handleOtherException(error, consumer, container, false);
            return;
        }
        TopicPartition partition = partition(records.get(0));
        container.pausePartition(partition);
        // The common pool, which is the default executor, could be busy with the application's work.
        CompletableFuture.delayedExecutor(decision.delay.toMillis(), TimeUnit.MILLISECONDS,
                task -> new Thread(task, "kvonce-resume").start())
                .execute(() -> container.resumePartition(partition));
        observeError();
    }

    /** The container has reported its wrapper, but without the starter it would report the cause. */
    private void observeError() {
        Decision decision = current.get();
        Observation observation = observations.getCurrentObservation();
        if (decision != null && observation != null) {
            observation.error(decision.error);
        }
    }

    /** {@link KafkaPolls} rewinds the partitions afterwards. */
    @Override
    public void handleOtherException(Exception error, Consumer<?, ?> consumer, MessageListenerContainer container,
            boolean batch) {
        if (!(error instanceof WakeupException)) { // Resuming a partition causes those.
            LOG.warn("Kafka group {} cannot poll or commit; retrying", container.getGroupId(), error);
            LockSupport.parkNanos(TimeUnit.SECONDS.toNanos(1)); // A lasting error must not flood the log.
        }
    }

    static TopicPartition partition(ConsumerRecord<?, ?> record) {
        return new TopicPartition(record.topic(), record.partition());
    }
}
