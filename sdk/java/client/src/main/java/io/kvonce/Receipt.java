package io.kvonce;

import org.jspecify.annotations.Nullable;

/**
 * The outcome of a message that needs no further delivery.
 *
 * @param status whether this call applied the message
 * @param result the stored result, which is the same for duplicates; null if there is none
 * @param txn the result of the message's transaction in a cluster; null if there is none. After it has
 *     expired, only {@code succeeded} remains: {@code results} is empty, and {@code revision} is the
 *     cluster's current one.
 */
public record Receipt<T>(Status status, @Nullable T result, Txn.@Nullable Result txn) {
    /** Why the message needs no further delivery. */
    public enum Status {
        /** This call applied the message. */
        APPLIED,
        /** An earlier delivery applied the message. */
        DUPLICATE,
        /** The entity has already reached the message's sequence, so the message was dropped. */
        STALE
    }

    /** Creates the receipt of a message without a transaction. */
    public Receipt(Status status, @Nullable T result) {
        this(status, result, null);
    }
}
