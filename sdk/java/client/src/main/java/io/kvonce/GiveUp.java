package io.kvonce;

import org.jspecify.annotations.Nullable;

/**
 * A handler throws this to have its message dead-lettered. On a cluster, a handler that is not
 * rerunnable must use {@link #notSent}, or the message becomes uncertain instead. An outbox's
 * publisher throws it to have its event parked.
 */
public final class GiveUp extends Verdict {
    private static final long serialVersionUID = 1;

    /** Gives up for a reason that the dead letter records. */
    public GiveUp(String reason) {
        super(reason, null);
    }

    /** Gives up because of an exception. If that is {@link NotSent}, there was no side effect. */
    public GiveUp(String reason, @Nullable Throwable cause) {
        super(reason, cause);
    }

    /** Gives up, and declares that the handler had no side effect. */
    public static GiveUp notSent(String reason) {
        return new GiveUp(reason, new NotSent(reason));
    }
}
