package io.kvonce;

import java.time.Duration;

/**
 * One call of a {@link SqlOutbox.Publisher}, which can use this to decide when to {@link GiveUp}.
 *
 * @param number 1 plus the event's recorded failures. An attempt that a crash interrupts is not counted.
 * @param age the time since the event was added, by the database's clock
 */
public record OutboxAttempt(int number, Duration age) {
    static final ThreadLocal<OutboxAttempt> CURRENT =
            ThreadLocal.withInitial(() -> new OutboxAttempt(0, Duration.ZERO));

    /** Returns the attempt for which a relay has called this thread. Elsewhere, both values are zero. */
    public static OutboxAttempt current() {
        return CURRENT.get();
    }
}
