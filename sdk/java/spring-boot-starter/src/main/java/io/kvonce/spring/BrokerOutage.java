package io.kvonce.spring;

import java.util.Set;

/** Recognizes the exceptions with which a template reports that its broker is away. */
final class BrokerOutage {
    // Exceptions are matched by name, because the brokers' libraries are optional.
    private static final Set<String> OUTAGES = Set.of(
            "org.apache.kafka.common.errors.RetriableException", "org.springframework.amqp.AmqpConnectException");
    /** Kafka reports this as the cause of a timeout, but the broker has responded. */
    private static final Set<String> MISSING_TOPIC =
            Set.of("org.apache.kafka.common.errors.UnknownTopicOrPartitionException");

    private BrokerOutage() {
    }

    static boolean caused(Throwable error) {
        return has(error, OUTAGES) && !has(error, MISSING_TOPIC);
    }

    private static boolean has(Throwable error, Set<String> names) {
        return Failure.types(error).map(Class::getName).anyMatch(names::contains);
    }
}
