package io.kvonce;

import java.lang.System.Logger.Level;
import java.util.Optional;

/** Counts the writes that the client registry could not take, and logs at most one line a minute. */
final class FallbackWarning {
    private static final long INTERVAL_MILLIS = 60_000;
    private static final FallbackWarning OF_PROCESS = new FallbackWarning();

    private long unreported;
    private long silentUntil = Long.MIN_VALUE;

    static void note(String reason) {
        OF_PROCESS.count(reason, Durations.now()).ifPresent(line -> Cluster.LOG.log(Level.WARNING, line));
    }

    /** Counts one write, and returns the line to log if one is due. */
    synchronized Optional<String> count(String reason, long now) {
        unreported++;
        if (now < silentUntil) {
            return Optional.empty();
        }
        String line = unreported + " writes used an idempotency key, because the client registry could not take them: "
                + reason;
        unreported = 0;
        silentUntil = now + INTERVAL_MILLIS;
        return Optional.of(line);
    }
}
