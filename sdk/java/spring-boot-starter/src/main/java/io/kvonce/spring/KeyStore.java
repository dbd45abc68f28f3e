package io.kvonce.spring;

import io.kvonce.Message;
import java.time.Duration;
import org.aopalliance.intercept.MethodInvocation;

/** Where one listener keeps its keys. */
interface KeyStore {
    /** Runs the method unless the message is known. Returns a durable outcome, or throws a {@link Failure}. */
    String apply(Message message, Delivery delivery, MethodInvocation invocation);

    /** Whether the store can still tell if the dead letter's message has been applied. */
    boolean canReplay(Message message, Duration keyAge);

    /** Throws a {@link Failure} if the store cannot be used. */
    default void check() {
    }
}
