package io.kvonce.spring;

import java.time.Duration;
import java.util.Queue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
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
import java.util.function.Supplier;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.errors.InterruptException;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;

/**
 * Runs the callbacks of one producer on one thread. Kafka runs them on its only I/O thread, where
 * one that needs a transaction's lock would stop the confirmation that this transaction waits for.
 * They keep Kafka's order, except that other senders' callbacks overtake {@link HeldCallbacks}.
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
    private final Queue<Runnable> tasks = new ConcurrentLinkedQueue<>();
    private final AtomicInteger unfinishedTasks = new AtomicInteger();
    private final HeldCallbacks held = new HeldCallbacks(this::submit);
    /** The size of all unfinished callbacks, including the held ones. */
    private final AtomicLong queuedBytes = new AtomicLong();
    private final ReentrantLock lock = new ReentrantLock();
    private final Condition callbackFinished = lock.newCondition();
    private volatile @Nullable Thread callbackThread;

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

    /** Queues a callback without blocking. It runs when the hold supplies a finished future. */
    void add(Thread sender, @Nullable RecordMetadata metadata, Supplier<CompletableFuture<?>> hold, Runnable callback) {
        long bytes = weigh(metadata);
        queuedBytes.addAndGet(bytes);
        HeldCallbacks.Pending pending = new HeldCallbacks.Pending(hold, () -> finish(callback, bytes));
        submit(() -> held.runOrHold(sender, pending));
    }

    /** The executor gets a task only if the queue was empty, because one for each record slows senders down. */
    private void submit(Runnable task) {
        tasks.add(task);
        if (unfinishedTasks.getAndIncrement() == 0) {
            executor.execute(this::drain);
        }
    }

    private void drain() {
        callbackThread = Thread.currentThread();
        do {
            tasks.remove().run();
        } while (unfinishedTasks.decrementAndGet() > 0);
    }

    private void finish(Runnable callback, long bytes) {
        run(callback);
        boolean wasFull = queuedBytes.getAndAdd(-bytes) >= capacityBytes;
        if (wasFull) {
            admitSenders();
        }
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

    /** Waits for the callbacks that are queued or held, unless one of them is the caller. */
    void awaitQueued() {
        if (queuedBytes.get() == 0 || Thread.currentThread() == callbackThread) {
            return;
        }
        CountDownLatch reached = new CountDownLatch(1);
        submit(() -> held.finished().thenRun(reached::countDown));
        try {
            reached.await();
        } catch (InterruptedException e) {
            throw new InterruptException(e);
        }
    }
}
