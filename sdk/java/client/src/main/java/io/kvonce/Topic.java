package io.kvonce;

import org.jspecify.annotations.Nullable;

/** What a relay has recently seen of one topic. The sender's lock guards it. */
final class Topic {
    static final long NOT_FAILING = Long.MAX_VALUE;
    private static final long HEALTHY_MILLIS = 1000; // after a confirmation
    private static final long PROBE_AFTER_MILLIS = 10_000; // of only failures
    private static final long PROBE_MILLIS = 5000;
    private static final long FORGET_MILLIS = 3_600_000; // long, because failing relays take turns at the lease

    int running;
    long retriedAt = Long.MIN_VALUE;
    private long confirmedAt = Long.MIN_VALUE;
    private long failingSince = NOT_FAILING; // the first failure after the last confirmed or parked event

    /** Updates the start of a series of failures with an attempt's result. */
    static long failingSince(long start, Row.@Nullable Failure failure) {
        return failure == null || failure.parked() ? NOT_FAILING : Math.min(start, Durations.now());
    }

    /**
     * Keeps half of the slots from topics that may never confirm. The planned events are those of
     * this topic that are about to start, and the used slots include all planned events.
     */
    boolean admits(int planned, int usedSlots, int slots) {
        return isHealthy() || running + planned == 0 || 2 * usedSlots < slots;
    }

    /** Paces the retries during an outage, because each failure rewrites its row. */
    boolean allowsRetry() {
        long now = Durations.now();
        return failingSince > now - PROBE_AFTER_MILLIS || retriedAt <= now - PROBE_MILLIS;
    }

    void finish(Row.@Nullable Failure failure) {
        running--;
        if (failure == null) {
            confirmedAt = Durations.now();
        }
        failingSince = failingSince(failingSince, failure);
    }

    boolean isUnused() {
        boolean failing = failingSince != NOT_FAILING
                && Math.max(failingSince, retriedAt) > Durations.now() - FORGET_MILLIS;
        return running == 0 && !isHealthy() && !failing;
    }

    private boolean isHealthy() {
        return confirmedAt > Durations.now() - HEALTHY_MILLIS;
    }
}
