package io.kvonce.spring;

import io.kvonce.Action;
import io.kvonce.Event;
import io.kvonce.KvonceException;
import io.kvonce.Outcome;
import io.kvonce.RelayOptions;
import java.time.Duration;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.util.Assert;

/**
 * The settings of the {@link Outbox} bean and its relay.
 *
 * @param name Name of the outbox, after the service and the destination, such as "orders-to-kafka".
 * @param broker Where the relay publishes.
 * @param relay Whether this instance runs the relay. If not, another one must.
 * @param exchange RabbitMQ exchange. With the default exchange, an event's topic is the name of a queue.
 * @param allowUnroutable Whether RabbitMQ may discard an event for which no queue is bound.
 * @param concurrency Number of events that are published at a time from each database, up to 1000.
 *     Each needs a thread, and on RabbitMQ a channel.
 * @param publishTimeout How long the relay waits for the broker's confirmation.
 * @param pollInterval How often an idle relay looks for events.
 * @param maxEventBytes Size limit of an event, which must be below the broker's.
 * @param tablePrefix Start of the names of the tables.
 * @param transactionManager Bean name of the manager whose database has the outbox, if there are several.
 * @param connectionFactory Bean name of the Kafka ProducerFactory or RabbitMQ ConnectionFactory, if there are several.
 */
@ConfigurationProperties("kvonce.outbox")
record OutboxProperties(String name, Broker broker, @DefaultValue("true") boolean relay, @Nullable String exchange,
        @DefaultValue("false") boolean allowUnroutable, @DefaultValue("100") int concurrency,
        @DefaultValue("20s") Duration publishTimeout, @DefaultValue("50ms") Duration pollInterval,
        @DefaultValue("256000") int maxEventBytes, @DefaultValue("kvonce_outbox") String tablePrefix,
        @Nullable String transactionManager, @Nullable String connectionFactory) {
    private static final Pattern KAFKA_TOPIC = Pattern.compile("(?!\\.\\.?$)[A-Za-z0-9._-]{1,249}");

    enum Broker { KAFKA, RABBITMQ }

    OutboxProperties {
        Assert.hasText(name, "set kvonce.outbox.name after the service and the destination, such as orders-to-kafka");
        Assert.notNull(broker, "set kvonce.outbox.broker to kafka or rabbitmq");
        Assert.isTrue(broker == Broker.RABBITMQ || exchange == null && !allowUnroutable,
                "kvonce.outbox.exchange and allow-unroutable have no effect with Kafka; remove them");
        Assert.isTrue(publishTimeout.toSeconds() >= 1 && publishTimeout.toHours() < 1,
                "kvonce.outbox.publish-timeout must be at least 1s and less than 1h; check its unit");
        exchange = exchange == null ? "" : exchange;
    }

    RelayOptions relayOptions() {
        return new RelayOptions(concurrency, publishTimeout, pollInterval);
    }

    String destination() {
        return broker == Broker.KAFKA ? "kafka" : "exchange \"" + exchange + "\"";
    }

    /** Rejects an event that the broker can never accept, which would block its order key. */
    void check(Event event) {
        if (broker == Broker.KAFKA && !KAFKA_TOPIC.matcher(event.topic()).matches()) {
            throw invalid("a Kafka topic must have 1 to 249 letters, digits or \"._-\", and cannot be \".\" or \"..\"");
        }
        if (broker == Broker.RABBITMQ && (event.headers().containsKey("CC") || event.headers().containsKey("BCC"))) {
            throw invalid("the headers CC and BCC are reserved for RabbitMQ's routing");
        }
    }

    private static KvonceException invalid(String message) {
        return new KvonceException("INVALID_ARGUMENT", Outcome.NOT_APPLIED, Action.RETRY, message, null);
    }
}
