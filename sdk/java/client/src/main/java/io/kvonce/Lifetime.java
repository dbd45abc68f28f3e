package io.kvonce;

import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/**
 * Signals the loss of a session's ephemeral keys, before the cluster can expire them. It does not
 * detect that another client has overwritten or deleted a key.
 */
public final class Lifetime {
    private static final int CHECKS_PER_TERM = 20; // A single timer would be late after the machine has slept.

    /** A reading of both clocks, because the monotonic one stops while the machine sleeps. */
    record Moment(long monotonic, long wall) {
        static Moment now() {
            return new Moment(Durations.now(), System.currentTimeMillis());
        }

        long age() {
            return Math.max(Durations.now() - monotonic, System.currentTimeMillis() - wall);
        }
    }

    private final long termMillis;
    private final CountDownLatch ended = new CountDownLatch(1);
    private Moment renewed;
    private String reason = "";

    Lifetime(Moment sent, long ttlMillis) {
        renewed = sent;
        // This allows for 10% of clock drift.
        termMillis = ttlMillis - ttlMillis / 10;
    }

    /** Returns whether the keys are lost. A loss is final. */
    public boolean isLost() {
        return remaining() == 0;
    }

    /** Throws an exception with the code {@code EPHEMERAL_LOST} if the keys are lost. */
    public synchronized void check() {
        if (isLost()) {
            String text = "the session's ephemeral keys are lost: " + reason;
            throw KvonceException.notApplied("EPHEMERAL_LOST", text, null);
        }
    }

    /** Waits until the keys are lost or the time has passed, and returns whether they are lost. */
    public boolean awaitLost(Duration timeout) throws InterruptedException {
        long start = Durations.now();
        long limit = TimeUnit.MILLISECONDS.convert(timeout);
        for (long left = limit; left > 0 && !isLost(); left = limit - (Durations.now() - start)) {
            ended.await(Math.min(Math.min(left, remaining()), termMillis / CHECKS_PER_TERM + 1), TimeUnit.MILLISECONDS);
        }
        return isLost();
    }

    /** Waits on a background thread, and returns whether the registration still lasts. */
    boolean pause(long millis) {
        try {
            return !awaitLost(Duration.ofMillis(millis));
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            end("the session's background thread was interrupted");
            return false;
        }
    }

    synchronized long sinceRenewal() {
        return renewed.age();
    }

    synchronized long remaining() {
        long left = termMillis - renewed.age();
        if (left <= 0) {
            end("the cluster was unreachable, the token was rejected, or this process was paused for almost the TTL");
        }
        return ended.getCount() == 0 ? 0 : left;
    }

    synchronized void extend(Moment sent) {
        if (!isLost()) {
            renewed = sent;
        }
    }

    synchronized void end(String why) {
        if (ended.getCount() > 0) {
            reason = why;
            ended.countDown();
        }
    }
}
