package io.kvonce.spring;

import java.time.Duration;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.kafka.clients.producer.Producer;

/**
 * The starter's flushes of one producer. A flush also sends the records of other threads. Their
 * transactions may count on {@code linger.ms} to commit before a callback updates their rows, so such
 * a callback keeps its former timing.
 */
final class KafkaFlushes implements Runnable {
    private final Producer<?, ?> producer;
    private final Duration linger;
    /** No record lingers while a flush runs, so a single further one can serve all who ask meanwhile. */
    private final Executor executor = KafkaCallbacks.singleThread("kvonce-kafka-flush-", new ArrayBlockingQueue<>(1));
    /** Counts the beginnings and ends of flushes, so it is odd during one. */
    private final AtomicLong transitions = new AtomicLong();
    private final AtomicReference<CompletableFuture<Void>> nextApplicationFlush =
            new AtomicReference<>(new CompletableFuture<>());

    KafkaFlushes(Producer<?, ?> producer, Duration linger) {
        this.producer = producer;
        this.linger = linger;
    }

    /** Starts a flush on another thread, because it has no timeout, and waits for every thread's records. */
    @Override
    public void run() {
        executor.execute(this::flush);
    }

    private void flush() {
        transitions.incrementAndGet();
        try {
            producer.flush();
        } finally {
            transitions.incrementAndGet();
        }
    }

    /** The application's own flush or close ends the lingering of all records so far. */
    void noteApplicationFlush() {
        nextApplicationFlush.getAndSet(new CompletableFuture<>()).complete(null);
    }

    /** The time for which a record that is sent now could stay in the producer. */
    final class Lingering {
        private final long endNanos = System.nanoTime() + linger.toNanos();
        private final long transitionsAtSend = transitions.get();
        private final CompletableFuture<Void> applicationFlush = nextApplicationFlush.get();

        /**
         * If one of the starter's flushes has cut that time short, returns a future that completes
         * with its end or with the transaction's.
         */
        CompletableFuture<?> hold(CompletableFuture<Void> transactionEnd) {
            boolean cutShort = transitionsAtSend % 2 == 1 || transitionsAtSend != transitions.get();
            long remainingNanos = endNanos - System.nanoTime();
            if (!cutShort || remainingNanos <= 0) {
                return HeldCallbacks.NO_HOLD;
            }
            CompletableFuture<Void> end = transactionEnd.copy();
            end.completeOnTimeout(null, remainingNanos, TimeUnit.NANOSECONDS);
            return CompletableFuture.anyOf(end, applicationFlush);
        }
    }
}
