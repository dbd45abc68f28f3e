package io.kvonce;

/** The latest observation of a value. It is forgotten after a minute. */
final class Recent {
    private static final long MEMORY_MILLIS = 60_000;

    private record Observation(long value, long expiresAt) {}

    private volatile Observation latest = new Observation(0, Long.MIN_VALUE);

    void note(long value) {
        latest = new Observation(value, Durations.now() + MEMORY_MILLIS);
    }

    long get(long fallback) {
        Observation observation = latest;
        return Durations.now() < observation.expiresAt ? observation.value : fallback;
    }
}
