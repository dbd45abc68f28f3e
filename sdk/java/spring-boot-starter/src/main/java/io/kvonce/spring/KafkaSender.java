package io.kvonce.spring;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.apache.kafka.clients.producer.BufferExhaustedException;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.errors.ApiException;
import org.apache.kafka.common.errors.RetriableException;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The advice of one producer. It reports sends to {@link Sends}, and takes their callbacks off the I/O thread. */
final class KafkaSender<K, V> implements MethodInterceptor {
    private final Producer<K, V> producer;
    private final KafkaCallbacks callbacks;
    private final KafkaFlushes flushes;
    /** A Kafka transaction commits after the database does, so {@link CommitHooks} covers its sends. */
    private volatile boolean transactional;

    KafkaSender(Producer<K, V> producer, KafkaCallbacks callbacks, KafkaFlushes flushes) {
        this.producer = producer;
        this.callbacks = callbacks;
        this.flushes = flushes;
    }

    @Override
    public @Nullable Object invoke(MethodInvocation call) throws Throwable {
        String method = call.getMethod().getName();
        if (method.equals("initTransactions")) {
            transactional = true;
        }
        if (transactional) {
            return call.proceed();
        }
        return switch (method) {
            case "send" -> send(call.getArguments());
            case "flush", "close" -> finishWithCallbacks(call);
            default -> call.proceed();
        };
    }

    private @Nullable Object finishWithCallbacks(MethodInvocation call) throws Throwable {
        flushes.noteApplicationFlush();
        Object result = call.proceed();
        callbacks.awaitQueued();
        return result;
    }

    @SuppressWarnings("unchecked")
    private Future<RecordMetadata> send(@Nullable Object[] arguments) {
        ProducerRecord<K, V> record = (ProducerRecord<K, V>) arguments[0];
        Callback callback = arguments.length == 2 ? (Callback) arguments[1] : null;
        Sends sends = Sends.current();
        if (sends == null && callback == null) {
            return producer.send(record);
        }
        if (sends != null) {
            sends.addFlush(flushes);
        }
        return new Send(sends, callback).start(record);
    }

    private static RuntimeException classify(Exception error) {
        // Other exceptions than the protocol's describe the producer's state, as when it is closed.
        boolean rejected = error instanceof ApiException && !(error instanceof RetriableException);
        return rejected ? Sends.rejection("Kafka", error) : Sends.outage("Kafka", error);
    }

    /** One record on its way. */
    private final class Send implements Callback {
        private final @Nullable Sends sends;
        private final @Nullable Callback callback;
        private final @Nullable CompletableFuture<Void> response;
        /** Like Kafka's own future, this completes after the callback. */
        private final CompletableFuture<RecordMetadata> result = new CompletableFuture<>();
        /** Only a transaction's callback could come too early. */
        private final KafkaFlushes.@Nullable Lingering lingering =
                TransactionSynchronizationManager.isActualTransactionActive() ? flushes.new Lingering() : null;
        /** The thread that is inside the producer's send method, if any. */
        private volatile @Nullable Thread sender;

        Send(@Nullable Sends sends, @Nullable Callback callback) {
            this.sends = sends;
            this.callback = callback;
            response = sends == null ? null : sends.add();
        }

        Future<RecordMetadata> start(ProducerRecord<K, V> record) {
            sender = Thread.currentThread();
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
                sender = null;
            }
        }

        @Override
        public void onCompletion(@Nullable RecordMetadata metadata, @Nullable Exception error) {
            if (callback == null) {
                respond(error);
                finish(metadata, error);
            } else if (Thread.currentThread() == sender) {
                leaveFailureToCaller(); // The record was never accepted, so a template throws.
                finish(metadata, error);
            } else {
                respond(error); // A method that awaits the callback must not find the send unfinished.
                callbacks.add(metadata, () -> finishWhenReleased(metadata, error));
            }
        }

        /** The caller may handle a failure that the send throws, so the commit must ignore it. */
        private void leaveFailureToCaller() {
            respond(null);
        }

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

        private void finishWhenReleased(@Nullable RecordMetadata metadata, @Nullable Exception error) {
            if (sends != null) {
                sends.awaitCallbackRelease();
            }
            if (lingering != null) {
                CompletableFuture<Void> unknownEnd = new CompletableFuture<>();
                lingering.awaitEnd(sends == null ? unknownEnd : sends.callbacksReleased());
            }
            finish(metadata, error);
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
}
