package io.kvonce;

import java.time.Duration;

/** How a {@link Client} runs a handler. It is immutable: each {@code with} method returns a copy. */
public final class OnceOptions {
    final boolean rerunnable;
    final long windowMillis;
    final long leaseMillis; // 0 for the cluster's default
    final long waitMillis; // negative for the client's timeout
    final int maxAttempts;
    final boolean mayWrite;

    private OnceOptions(boolean rerunnable, long windowMillis, long leaseMillis, long waitMillis, int maxAttempts,
            boolean mayWrite) {
        if (rerunnable && windowMillis > 0) {
            throw KvonceException.invalid("rerunnable and the idempotency window exclude each other; set one of them");
        }
        this.rerunnable = rerunnable;
        this.windowMillis = windowMillis;
        this.leaseMillis = leaseMillis;
        this.waitMillis = waitMillis;
        this.maxAttempts = maxAttempts;
        this.mayWrite = mayWrite;
    }

    /** Returns options with which a failure or crash leaves the message uncertain, for an operator. */
    public static OnceOptions defaults() {
        return new OnceOptions(false, 0, 0, -1, 0, true);
    }

    /** Declares that the handler is safe to run again after a failure or crash. */
    public OnceOptions withRerunnable() {
        return new OnceOptions(true, windowMillis, leaseMillis, waitMillis, maxAttempts, mayWrite);
    }

    /** Allows reruns for as long as the downstream system deduplicates {@link Attempt#idempotencyKey}. */
    public OnceOptions withIdempotencyWindow(Duration window) {
        long millis = Durations.millis("window", window);
        return new OnceOptions(rerunnable, millis, leaseMillis, waitMillis, maxAttempts, mayWrite);
    }

    /**
     * Sets how long a crashed worker blocks the message, instead of the cluster's default. The lease is
     * lengthened to at most 45 s while the cluster is too slow for it.
     */
    public OnceOptions withLease(Duration lease) {
        long millis = Durations.millis("lease", lease);
        return new OnceOptions(rerunnable, windowMillis, millis, waitMillis, maxAttempts, mayWrite);
    }

    /** Sets how long a duplicate waits for a concurrent attempt, instead of the client's timeout. */
    public OnceOptions withWait(Duration wait) {
        long millis = wait.isZero() ? 0 : Durations.millis("wait", wait);
        return new OnceOptions(rerunnable, windowMillis, leaseMillis, millis, maxAttempts, mayWrite);
    }

    /** Dead-letters the message after this many failures that are safe to retry. 0 is no limit. */
    public OnceOptions withMaxAttempts(int attempts) {
        if (attempts < 0) {
            throw KvonceException.invalid("maxAttempts must not be negative");
        }
        return new OnceOptions(rerunnable, windowMillis, leaseMillis, waitMillis, attempts, mayWrite);
    }

    /**
     * Declares that the handler writes nothing in its caller's transaction, as when it only calls
     * another system. Without this, {@code once} rejects a call inside a Spring transaction that can
     * roll back.
     */
    public OnceOptions withoutDatabaseWrites() {
        return new OnceOptions(rerunnable, windowMillis, leaseMillis, waitMillis, maxAttempts, false);
    }
}
