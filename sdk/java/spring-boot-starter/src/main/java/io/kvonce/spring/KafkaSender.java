package io.kvonce.spring;

import java.util.concurrent.Future;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.jspecify.annotations.Nullable;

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
        return new KafkaSend(sends, callback, callbacks, flushes).start(producer, record);
    }
}
