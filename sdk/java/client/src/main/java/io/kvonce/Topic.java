package io.kvonce;

import org.jspecify.annotations.Nullable;

/** What a relay has recently seen of one topic. The sender's lock guards it. */
final class Topic {
    static final long NOT_FAILING = Long.MAX_VALUE;
    private static final long HEALTHY_MILLIS = 1000; // after a confirmation
    private static final long UNDECIDED_MILLIS = 500; // after an idle topic starts an attempt
    private static final int FIRST_BATCH_ROWS = 10; // while the topic's latency is unknown
    private static final long TRUSTED_MILLIS = 60_000; // after a confirmation, unless an outage follows
    private static final long PROBE_AFTER_MILLIS = 10_000; // of only failures
    private static final long PROBE_MILLIS = 1000;
    // This applies while a retry is running, so that hanging probes hold few slots.
    private static final long SLOW_PROBE_MILLIS = 5000;
    private static final long FORGET_MILLIS = 3_600_000; // long, because failing relays take turns at the lease

    private long probedAt = Long.MIN_VALUE;
    private long priorityId; // the most promising retry since the last probe
    private int priorityFailures = Integer.MAX_VALUE;
    private boolean priorityProbeNext;
    private int runningFirstAttempts;
    private int runningRetries;
    private long busySince;
    private boolean lastFailed; // also if the event was parked
    private int rowsPerSlice = FIRST_BATCH_ROWS;
    private long confirmedAt = Long.MIN_VALUE;
    private long failingSince = NOT_FAILING; // the first failure after the last confirmed or parked event

    /** Updates the start of a series of failures with an attempt's result. */
    static long failingSince(long start, Row.@Nullable Failure failure) {
        return failure == null || failure.parked() ? NOT_FAILING : Math.min(start, Durations.now());
    }

    /**
     * Keeps half of the slots from topics that may never confirm, and a tenth from those that may
     * hang for only some events. Retries and first attempts can each try one event regardless, so that
     * neither waits for the other. The planned events are this topic's of that kind that are about to
     * start, and the used slots include all planned events.
     */
    boolean admits(OutboxBatch batch, int planned, int usedSlots, int slots) {
        boolean first = (batch.isRetry() ? runningRetries : runningFirstAttempts) + planned == 0;
        return isHealthy() || first || batch.page.hidesOthers || usedSlots < slots * (isTrusted() ? 0.9 : 0.5);
    }

    /**
     * Returns whether a retry may start. It paces them during an outage, because each failure
     * rewrites its row. Events that always fail look like an outage too, and must not delay the
     * others for long. A first retry is therefore exempt, and every second probe goes to the
     * priority retry.
     */
    boolean takeRetry(Row row) {
        long now = Durations.now();
        if (row.failures <= 1 || !hasOutage()) {
            return true;
        }
        if (row.failures < priorityFailures || row.failures == priorityFailures && row.id > priorityId) {
            priorityId = row.id;
            priorityFailures = row.failures;
        }
        long wait = runningRetries > 0 ? SLOW_PROBE_MILLIS : PROBE_MILLIS;
        if (priorityProbeNext && row.id != priorityId) {
            wait = 2 * SLOW_PROBE_MILLIS; // The priority retry may no longer exist.
        }
        if (probedAt > now - wait) {
            return false;
        }
        probedAt = now;
        priorityFailures = Integer.MAX_VALUE;
        priorityProbeNext = !priorityProbeNext;
        return true;
    }

    /** Returns whether the topic is not failing, and has had no time to confirm an event. */
    boolean isUndecided() {
        return !lastFailed && (isIdle() || busySince > Durations.now() - UNDECIDED_MILLIS);
    }

    /** Keeps a batch from loading bodies that it has no time to send. */
    int rowsPerSlice() {
        return rowsPerSlice;
    }

    void start(OutboxBatch batch) {
        if (isIdle()) {
            busySince = Durations.now();
        }
        addRunning(batch.isRetry(), 1);
    }

    private boolean isIdle() {
        return runningFirstAttempts + runningRetries == 0;
    }

    private void addRunning(boolean retry, int count) {
        if (retry) {
            runningRetries += count;
        } else {
            runningFirstAttempts += count;
        }
    }

    void finish(OutboxBatch batch, Row.@Nullable Failure failure) {
        addRunning(batch.isRetry(), -1);
        if (failure == null) {
            confirmedAt = Durations.now();
            long latency = (confirmedAt - batch.startedAt) / (batch.next + 1);
            rowsPerSlice = (int) (OutboxBatch.TIME_SLICE_MILLIS / Math.max(latency, 1)) + 1;
        }
        lastFailed = failure != null;
        failingSince = failingSince(failingSince, failure);
    }

    boolean isUnused() {
        boolean failing = failingSince != NOT_FAILING
                && Math.max(failingSince, probedAt) > Durations.now() - FORGET_MILLIS;
        return isIdle() && !isTrusted() && !failing;
    }

    private boolean isHealthy() {
        return confirmedAt > Durations.now() - HEALTHY_MILLIS;
    }

    private boolean isTrusted() {
        return confirmedAt > Durations.now() - TRUSTED_MILLIS && !hasOutage();
    }

    private boolean hasOutage() {
        return failingSince <= Durations.now() - PROBE_AFTER_MILLIS;
    }
}
