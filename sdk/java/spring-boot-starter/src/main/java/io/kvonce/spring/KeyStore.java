package io.kvonce.spring;

import io.kvonce.Message;
import java.time.Duration;
import org.aopalliance.intercept.MethodInvocation;

/** Where one listener keeps its keys. Except for {@link #check}, call it while the tenant is selected. */
interface KeyStore {
    /** Runs the method unless the message is known. Returns a durable outcome, or throws a {@link Failure}. */
    String apply(Message message, Delivery delivery, MethodInvocation invocation);

    /** Whether the store can still tell if the dead letter's message has been applied. */
    boolean canReplay(Message message, Duration keyAge);

    /** Throws a {@link Failure} if the store cannot be used. */
    default void check() {
    }

    /** Prepares for a dead letter, so that its replay cannot overwrite a newer message of its entity. */
    default void pinEntity(Message message) {
    }

    /** Returns the message's failures in all processes, or 0 if the store does not keep them. */
    default long countFailure(Message message, Failure reason) {
        return 0;
    }

    default void forgetFailures(Message message) {
    }
}
