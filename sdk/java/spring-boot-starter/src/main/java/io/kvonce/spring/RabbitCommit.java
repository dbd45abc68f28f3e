package io.kvonce.spring;

import org.springframework.amqp.rabbit.connection.AfterCompletionFailedException;
import org.springframework.amqp.rabbit.connection.ConnectionFactoryUtils;

/** The commit of a transactional {@code RabbitTemplate}, whose failure Spring discards by default. */
final class RabbitCommit {
    private RabbitCommit() {
    }

    /** Runs Spring's hook, and throws if RabbitMQ has not committed. */
    static void require(Runnable hook) {
        // The setting is global, but it only makes each thread keep its last failure for a caller that asks.
        ConnectionFactoryUtils.enableAfterCompletionFailureCapture(true);
        discardEarlierFailure();
        hook.run();
        ConnectionFactoryUtils.checkAfterCompletion();
    }

    private static void discardEarlierFailure() {
        try {
            ConnectionFactoryUtils.checkAfterCompletion();
        } catch (AfterCompletionFailedException ignored) {
            // It belongs to another transaction of this thread.
        }
    }
}
