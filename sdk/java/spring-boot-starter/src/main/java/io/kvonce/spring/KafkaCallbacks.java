package io.kvonce.spring;

import java.time.Duration;
import java.util.Queue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.ReentrantLock;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.errors.InterruptException;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;

/**
 * Runs the callbacks of one producer, in order. Kafka runs them on its only I/O thread, where one
 * that needs a transaction's lock would stop the confirmation that this transaction waits for.
 *
 * <p>A callback retains its record, so the queue is measured in the bytes of the records. Only
 * senders wait for room, which lets the queue exceed its capacity by the producer's own buffer.
 */
final class KafkaCallbacks {
    private static final Logger LOG = LoggerFactory.getLogger(KafkaCallbacks.class);
    private static final int OVERHEAD_BYTES = 128;
    private static final Duration IDLE_THREAD_LIFETIME = Duration.ofSeconds(10);

    private final long capacityBytes;
    private final Duration maxBlock;
    private final Executor executor = singleThread("kvonce-kafka-callbacks-", new LinkedBlockingQueue<>());
    private final Queue<Queued> queue = new ConcurrentLinkedQueue<>();
    private final AtomicInteger unfinished = new AtomicInteger();
    private final AtomicLong queuedBytes = new AtomicLong();
    private final ReentrantLock lock = new ReentrantLock();
    private final Condition callbackFinished = lock.newCondition();
    private volatile @Nullable Thread callbackThread;

    private record Queued(Runnable callback, long bytes) { }

    KafkaCallbacks(long capacityBytes, Duration maxBlock) {
        this.capacityBytes = capacityBytes;
        this.maxBlock = maxBlock;
    }

    /** Returns an executor that needs no shutdown, and that drops a task if its queue is full. */
    static Executor singleThread(String name, BlockingQueue<Runnable> queue) {
        CustomizableThreadFactory threads = new CustomizableThreadFactory(name);
        threads.setDaemon(true);
        ThreadPoolExecutor executor = new ThreadPoolExecutor(1, 1, IDLE_THREAD_LIFETIME.toMillis(),
                TimeUnit.MILLISECONDS, queue, threads, new ThreadPoolExecutor.DiscardPolicy());
        executor.allowCoreThreadTimeOut(true);
        return executor;
    }

    /** Queues a callback without blocking. */
    void add(@Nullable RecordMetadata metadata, Runnable callback) {
        add(new Queued(callback, weigh(metadata)));
    }

    /** The executor gets a task only if the queue was empty, because one for each record slows senders down. */
    private void add(Queued queued) {
        queuedBytes.addAndGet(queued.bytes);
        queue.add(queued);
        if (unfinished.getAndIncrement() == 0) {
            executor.execute(this::drain);
        }
    }

    private void drain() {
        callbackThread = Thread.currentThread();
        do {
            Queued next = queue.remove();
            run(next.callback);
            boolean wasFull = queuedBytes.getAndAdd(-next.bytes) >= capacityBytes;
            if (wasFull) {
                admitSenders();
            }
        } while (unfinished.decrementAndGet() > 0);
    }

    private static long weigh(@Nullable RecordMetadata metadata) {
        if (metadata == null) {
            return OVERHEAD_BYTES;
        }
        // An absent key or value has the size -1.
        return OVERHEAD_BYTES + Math.max(0, metadata.serializedKeySize()) + Math.max(0, metadata.serializedValueSize());
    }

    private static void run(Runnable callback) {
        try {
            callback.run();
        } catch (RuntimeException | Error e) {
            LOG.error("The callback of a Kafka send has failed", e);
        }
        Thread.interrupted(); // A flag that one callback leaves must not fail the next.
    }

    private void admitSenders() {
        lock.lock();
        try {
            if (isFull()) {
                callbackFinished.signal();
            } else {
                callbackFinished.signalAll();
            }
        } finally {
            lock.unlock();
        }
    }

    private boolean isFull() {
        return queuedBytes.get() >= capacityBytes;
    }

    /**
     * Returns whether a sender may continue. While the queue is full, each callback that finishes admits
     * one send. The wait has a limit, because the sender may hold the lock that a callback needs.
     */
    boolean awaitRoom() {
        if (!isFull() || Thread.currentThread() == callbackThread) {
            return true;
        }
        lock.lock();
        try {
            return !isFull() || callbackFinished.await(maxBlock.toMillis(), TimeUnit.MILLISECONDS);
        } catch (InterruptedException e) {
            throw new InterruptException(e);
        } finally {
            lock.unlock();
        }
    }

    /** Waits for the callbacks that are queued, unless one of them is the caller. */
    void awaitQueued() {
        if (unfinished.get() == 0 || Thread.currentThread() == callbackThread) {
            return;
        }
        CountDownLatch reached = new CountDownLatch(1);
        add(new Queued(reached::countDown, 0));
        try {
            reached.await();
        } catch (InterruptedException e) {
            throw new InterruptException(e);
        }
    }
}
