package io.kvonce;

import java.time.Duration;
import java.util.concurrent.ThreadLocalRandom;

/** Validation of durations, and waiting. */
final class Durations {
    private static final Duration MAX = Duration.ofDays(100 * 365);

    private Durations() {}

    /** Rounds up, because 0 means "none" or "the default" to a cluster or a driver. */
    static long millis(String name, Duration duration) {
        if (duration.isNegative() || duration.isZero() || duration.compareTo(MAX) > 0) {
            throw KvonceException.invalid(name + " must be positive and at most 100 years, not " + duration);
        }
        return duration.plusNanos(999_999).toMillis();
    }

    /** Returns a monotonic time in milliseconds. */
    static long now() {
        return System.nanoTime() / 1_000_000;
    }

    /** Returns the timeout of a call that must end by a deadline. It is at least 1 ms. */
    static long until(long deadline) {
        return Math.max(1, deadline - now());
    }

    static long backoff(long base, long retries, long limit) {
        long delay = Math.min(limit, base << Math.min(retries, 16));
        return (long) (ThreadLocalRandom.current().nextDouble(0.5, 1) * delay);
    }

    /** Returns false if the thread is interrupted, and leaves it interrupted. */
    static boolean sleep(long millis) {
        try {
            Thread.sleep(Math.max(0, millis));
            return true;
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            return false;
        }
    }
}
