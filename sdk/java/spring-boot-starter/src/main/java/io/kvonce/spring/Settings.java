package io.kvonce.spring;

import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * The settings that {@link KvonceProperties} lacks, because a public record must keep its components.
 *
 * @param enabled Whether messages are deduplicated. Turn it off only in tests.
 * @param sql Settings for SQL mode.
 * @param rabbitmq Settings for RabbitMQ listeners.
 */
@ConfigurationProperties("kvonce")
record Settings(@DefaultValue("true") boolean enabled, @DefaultValue Sql sql, @DefaultValue Rabbit rabbitmq) {
    /**
     * Settings for SQL mode.
     *
     * @param schema PostgreSQL schema or MySQL database of the tables. By default, each connection chooses.
     * @param onMismatch What happens if a service asks for a higher isolation level or another tenant
     *     than the listener's transaction has.
     */
    record Sql(@Nullable String schema, @DefaultValue("stop") Reaction onMismatch) {
        Sql {
            schema = "".equals(schema) ? null : schema;
        }
    }

    /**
     * Settings for RabbitMQ listeners.
     *
     * @param maxRedeliveries Number of redeliveries by a quorum queue after which a message is
     *     dead-lettered, or -1 for no limit.
     */
    record Rabbit(@DefaultValue("15") int maxRedeliveries) {
    }

    enum Reaction { STOP, WARN }
}
