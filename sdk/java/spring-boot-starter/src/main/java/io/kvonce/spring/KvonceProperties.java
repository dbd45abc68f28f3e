package io.kvonce.spring;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.convert.DurationUnit;
import org.springframework.util.Assert;

/**
 * The starter's settings.
 *
 * @param enabled Whether messages are deduplicated. Turn it off only in tests.
 * @param retry What happens after a failure.
 * @param sql Settings for SQL mode.
 * @param cluster Settings for cluster mode.
 * @param rabbitmq Settings for RabbitMQ listeners.
 * @param replay Consumers whose dead letters are replayed after startup.
 */
@ConfigurationProperties("kvonce")
public record KvonceProperties(@DefaultValue("true") boolean enabled, @DefaultValue Retry retry, @DefaultValue Sql sql,
        @DefaultValue Cluster cluster, @DefaultValue Rabbit rabbitmq, @DefaultValue List<String> replay) {
    /**
     * What happens after a failure.
     *
     * @param maxAttempts Number of counted failures after which a message is dead-lettered.
     * @param initialDelay First wait after a failure, which doubles with each attempt.
     * @param maxDelay Longest wait between attempts.
     * @param maxOutage How long a message's network errors and timeouts do not count. A restart
     *     resets this time, and in cluster mode also the failure count.
     */
    public record Retry(@DefaultValue("20") int maxAttempts, @DefaultValue("1s") Duration initialDelay,
            @DefaultValue("1m") Duration maxDelay, @DefaultValue("1h") Duration maxOutage) {
        /** Checks the limits. */
        public Retry {
            Assert.isTrue(maxAttempts > 0, "kvonce.retry.max-attempts must be at least 1");
            atLeast("retry.initial-delay", initialDelay, Duration.ofMillis(10));
            atLeast("retry.max-delay", maxDelay, initialDelay);
            atLeast("retry.max-outage", maxOutage, Duration.ofSeconds(maxOutage.isZero() ? 0 : 1));
        }
    }

    /**
     * Settings for SQL mode.
     *
     * @param createSchema Whether to create missing tables at startup.
     * @param tablePrefix Start of the names of the tables.
     * @param retention How long keys are kept, in days if it has no unit. A later duplicate is applied again.
     * @param claimTimeout How long an attempt waits for another transaction with the same key or entity.
     * @param cleanupInterval Time between deletions of expired keys, or 0 for none.
     * @param schema PostgreSQL schema or MySQL database of the tables. By default, each connection chooses.
     * @param onMismatch What happens if a service asks for a higher isolation level or another tenant
     *     than the listener's transaction has. Use "warn" only for a harmless case, such as an
     *     aspect that routes reads to a replica.
     */
    public record Sql(@DefaultValue("false") boolean createSchema, @DefaultValue("kvonce_inbox") String tablePrefix,
            @DefaultValue("14d") @DurationUnit(ChronoUnit.DAYS) Duration retention,
            @DefaultValue("2s") Duration claimTimeout, @DefaultValue("1m") Duration cleanupInterval,
            @Nullable String schema, @DefaultValue("stop") Reaction onMismatch) {
        /** Checks the limits. */
        public Sql {
            atLeast("sql.retention", retention, Duration.ofSeconds(1));
            atLeast("sql.claim-timeout", claimTimeout, Duration.ofSeconds(1));
            atLeast("sql.cleanup-interval", cleanupInterval, Duration.ofSeconds(cleanupInterval.isZero() ? 0 : 1));
            schema = "".equals(schema) ? null : schema;
        }
    }

    /** The values of {@code kvonce.sql.on-mismatch}. */
    public enum Reaction { STOP, WARN }

    /**
     * Settings for cluster mode.
     *
     * @param endpoints HTTP addresses of the nodes. A Client bean can replace these settings.
     * @param token Token for a cluster with authentication. Its role needs --write-messages for the
     *     consumer.
     * @param caFile Path of a PEM file with the certificate authorities to trust.
     * @param timeout Time limit of a call to the cluster, including its retries.
     * @param lease How long a crashed process blocks a message. The default is the cluster's.
     * @param tokenFile Path of a file with the token, which can be replaced without a restart.
     */
    public record Cluster(@DefaultValue List<String> endpoints, @Nullable String token, @Nullable String caFile,
            @DefaultValue("10s") Duration timeout, @Nullable Duration lease, @Nullable String tokenFile) {
        /** Checks the limits. */
        public Cluster {
            Assert.isTrue(token == null || tokenFile == null, "set kvonce.cluster.token or token-file, but not both");
            atLeast("cluster.timeout", timeout, Duration.ofSeconds(1));
            atLeast("cluster.lease", lease, Duration.ofSeconds(1));
        }

        /** Omits the token. */
        @Override
        public String toString() {
            return "Cluster" + endpoints;
        }
    }

    /**
     * Settings for RabbitMQ listeners.
     *
     * @param maxRedeliveries Number of redeliveries by a quorum queue after which a message is
     *     dead-lettered, or -1 for no limit.
     */
    public record Rabbit(@DefaultValue("15") int maxRedeliveries) {
    }

    private static void atLeast(String name, @Nullable Duration value, Duration minimum) {
        Assert.isTrue(value == null || value.compareTo(minimum) >= 0,
                () -> "kvonce." + name + " must be at least " + minimum.toMillis() + "ms; check its unit");
    }
}
