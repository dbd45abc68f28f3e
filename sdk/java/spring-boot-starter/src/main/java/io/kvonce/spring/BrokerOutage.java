package io.kvonce.spring;

import java.net.SocketException;
import java.net.SocketTimeoutException;
import java.net.UnknownHostException;
import java.util.List;

/** Recognizes the exceptions with which a template reports that its broker is away. */
final class BrokerOutage {
    // Exceptions are matched by name, because the brokers' libraries are optional.
    private static final String KAFKA_RETRIABLE = "org.apache.kafka.common.errors.RetriableException";
    private static final String KAFKA_UNKNOWN_TOPIC = "org.apache.kafka.common.errors.UnknownTopicOrPartitionException";
    private static final String RABBIT_PACKAGE = "org.springframework.amqp.";
    private static final List<Class<?>> NETWORK_ERRORS =
            List.of(SocketException.class, SocketTimeoutException.class, UnknownHostException.class);

    private BrokerOutage() {
    }

    static boolean caused(Throwable error) {
        return isKafkaAway(error) || isRabbitAway(error);
    }

    private static boolean isKafkaAway(Throwable error) {
        return has(error, KAFKA_RETRIABLE) && !isMissingDestination(error);
    }

    /** Kafka reports a missing topic or partition as a timeout, and names the partition only in its text. */
    static boolean isMissingDestination(Throwable error) {
        return has(error, KAFKA_UNKNOWN_TOPIC) || Failure.causes(error)
                .anyMatch(cause -> String.valueOf(cause.getMessage()).contains(" with partition count "));
    }

    private static boolean isRabbitAway(Throwable error) {
        if (has(error, RABBIT_PACKAGE + "AmqpIOException")) { // It also reports a missing queue, for example.
            return Failure.types(error).anyMatch(NETWORK_ERRORS::contains);
        }
        return has(error, RABBIT_PACKAGE + "AmqpConnectException")
                || has(error, RABBIT_PACKAGE + "AmqpTimeoutException");
    }

    private static boolean has(Throwable error, String className) {
        return Failure.types(error).map(Class::getName).anyMatch(className::equals);
    }
}
