package io.kvonce;

import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Predicate;
import java.util.function.Supplier;

/** Lets a session's writes wait for their sequence numbers. */
final class Window {
    // Waiting on a monitor would pin a virtual thread to its carrier.
    private final ReentrantLock lock = new ReentrantLock();
    private final Condition advanced = lock.newCondition();
    private final SequenceNumbers<SessionWrite> numbers;
    private long usedAt = Durations.now();

    Window(long size) {
        numbers = new SequenceNumbers<>(size);
    }

    /** Returns the write's sequence number, or 0 if the window is still full after at most this long. */
    long tryEnter(SessionWrite write, long millis) throws InterruptedException {
        lock.lock();
        try {
            if (isFull() && (!advanced.await(millis, TimeUnit.MILLISECONDS) || isFull())) {
                return 0;
            }
            return numbers.assign(write);
        } finally {
            lock.unlock();
        }
    }

    /** Lets the next request acknowledge a write, which also stops it from ever running. */
    void leave(long sequence) {
        lock.lock();
        try {
            numbers.settle(sequence);
            usedAt = Durations.now();
            if (!isFull()) {
                advanced.signalAll();
            }
        } finally {
            lock.unlock();
        }
    }

    boolean isFull() {
        return locked(numbers::isFull);
    }

    boolean isEmpty() {
        return locked(() -> numbers.outstanding().isEmpty());
    }

    long firstOutstanding() {
        return locked(numbers::firstOutstanding);
    }

    Optional<SessionWrite> oldest(Predicate<SessionWrite> filter) {
        return locked(() -> numbers.outstanding().stream().filter(filter).findFirst());
    }

    /** Ends the lifetime if no write has been outstanding for this long, and returns whether it did. */
    boolean endIfIdle(Lifetime lifetime, long millis) {
        return locked(() -> {
            boolean idle = isEmpty() && Durations.now() - usedAt >= millis;
            if (idle) {
                lifetime.end("it was idle");
            }
            return idle;
        });
    }

    private <T> T locked(Supplier<T> action) {
        lock.lock();
        try {
            return action.get();
        } finally {
            lock.unlock();
        }
    }
}
