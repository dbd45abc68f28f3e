package io.kvonce.spring;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.kafka.clients.producer.BufferExhaustedException;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.errors.ApiException;
import org.apache.kafka.common.errors.RetriableException;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** One record in flight. Its response goes to {@link Sends} at once, and to the application's callback later. */
final class KafkaSend implements Callback {
    private final @Nullable Sends sends;
    private final @Nullable Callback callback;
    private final KafkaCallbacks callbacks;
    /** What the commit waits for, if there is one. */
    private final @Nullable CompletableFuture<Void> response;
    /** Only a transaction's callback could come too early. */
    private final KafkaFlushes.@Nullable Lingering lingering;
    private final Result result = new Result();
    private final Thread sender = Thread.currentThread();
    /** Whether the sender is inside the producer's send method. */
    private volatile boolean sending;

    /** Like Kafka's own future, this completes after the callback. */
    private final class Result extends CompletableFuture<RecordMetadata> {
        @Override
        public RecordMetadata get() throws InterruptedException, ExecutionException {
            noteRead();
            return super.get();
        }

        @Override
        public RecordMetadata get(long timeout, TimeUnit unit)
                throws InterruptedException, ExecutionException, TimeoutException {
            noteRead();
            return super.get(timeout, unit);
        }

        /** A template reads the result of a record that has failed at once, and throws the failure to its caller. */
        private void noteRead() {
            if (isDone()) {
                leaveFailureToCaller();
            }
        }
    }

    KafkaSend(@Nullable Sends sends, @Nullable Callback callback, KafkaCallbacks callbacks, KafkaFlushes flushes) {
        this.sends = sends;
        this.callback = callback;
        this.callbacks = callbacks;
        response = sends == null ? null : sends.add();
        lingering = TransactionSynchronizationManager.isActualTransactionActive() ? flushes.new Lingering() : null;
        if (sends != null) {
            sends.beforeWaiting(flushes);
        }
    }

    <K, V> Future<RecordMetadata> start(Producer<K, V> producer, ProducerRecord<K, V> record) {
        sending = true;
        try {
            if (callback == null || callbacks.awaitRoom()) {
                producer.send(record, this);
            } else {
                onCompletion(null, new BufferExhaustedException("the callbacks of earlier sends fill "
                        + "buffer.memory, and none has finished within max.block.ms"));
            }
            return result;
        } catch (RuntimeException | Error e) {
            leaveFailureToCaller();
            throw e;
        } finally {
            sending = false;
        }
    }

    @Override
    public void onCompletion(@Nullable RecordMetadata metadata, @Nullable Exception error) {
        if (sending && Thread.currentThread() == sender) {
            // The record was never accepted. Only the wait can tell whether the caller has been told.
            if (sends != null) {
                sends.beforeWaiting(() -> respond(error));
            }
            finish(metadata, error);
            return;
        }
        respond(error); // A method that awaits the callback must not find the send unfinished.
        if (callback == null) {
            finish(metadata, error);
        } else {
            callbacks.add(sender, metadata, this::hold, () -> finish(metadata, error));
        }
    }

    /** The caller may handle a failure that the send throws, so the commit must ignore it. */
    private void leaveFailureToCaller() {
        respond(null);
    }

    /** Only the first call has an effect. */
    private void respond(@Nullable Exception error) {
        if (response == null) {
            return;
        }
        if (error == null) {
            response.complete(null);
        } else {
            response.completeExceptionally(classify(error));
        }
    }

    private static RuntimeException classify(Exception error) {
        // Other exceptions than the protocol's describe the producer's state, as when it is closed.
        boolean rejected = error instanceof ApiException && !(error instanceof RetriableException);
        return rejected || BrokerOutage.isMissingDestination(error)
                ? Sends.rejection("Kafka", error) : Sends.outage("Kafka", error);
    }

    /** Returns a future that is unfinished while the callback must wait for its transaction. */
    private CompletableFuture<?> hold() {
        CompletableFuture<Void> commit = sends == null ? HeldCallbacks.NO_HOLD : sends.callbackHold();
        if (!commit.isDone() || lingering == null) {
            return commit;
        }
        CompletableFuture<Void> unknownEnd = new CompletableFuture<>();
        return lingering.hold(sends == null ? unknownEnd : sends.callbacksReleased());
    }

    private void finish(@Nullable RecordMetadata metadata, @Nullable Exception error) {
        try {
            if (callback != null) {
                callback.onCompletion(metadata, error);
            }
        } finally {
            if (error == null) {
                result.complete(metadata);
            } else {
                result.completeExceptionally(error);
            }
        }
    }
}
