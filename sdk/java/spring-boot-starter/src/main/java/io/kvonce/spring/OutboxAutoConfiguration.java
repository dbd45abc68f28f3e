package io.kvonce.spring;

import io.kvonce.SqlOutbox;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.binder.MeterBinder;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.sql.init.dependency.DependsOnDatabaseInitialization;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;

/** Provides the {@link Outbox} bean and its relay. */
@AutoConfiguration
@Conditional(OutboxAutoConfiguration.Requested.class)
@EnableConfigurationProperties({OutboxProperties.class, KvonceProperties.class})
public final class OutboxAutoConfiguration {
    OutboxAutoConfiguration() {
    }

    @Bean
    OutboxRelays kvonceOutboxRelays(OutboxProperties properties, KvonceProperties common, ApplicationContext context) {
        Assert.state(ClassUtils.isPresent("org.springframework.jdbc.core.JdbcTemplate", context.getClassLoader()),
                "kvonce.outbox needs a database; add spring-boot-starter-jdbc or spring-boot-starter-data-jpa");
        return new OutboxRelays(properties, common, context);
    }

    @Bean
    Outbox kvonceOutbox(OutboxProperties properties, KvonceProperties common, OutboxRelays relays,
            ApplicationContext context) {
        return new Outbox(properties, common.enabled(), relays, context);
    }

    /** With lazy initialization, only a dependency makes the migrations run before the relay starts. */
    @Bean
    @DependsOnDatabaseInitialization
    Object kvonceOutboxMigrations() {
        return new Object();
    }

    /**
     * Enables the outbox if its name or its broker is set. One is enough, so that the other one is
     * reported as missing.
     */
    static final class Requested implements Condition {
        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            return context.getEnvironment().containsProperty("kvonce.outbox.name")
                    || context.getEnvironment().containsProperty("kvonce.outbox.broker");
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterBinder.class)
    static class Metrics {
        @Bean
        MeterBinder kvonceOutboxMeters(OutboxProperties properties, OutboxRelays relays) {
            return registry -> {
                relays.measure();
                Gauge.builder("kvonce.outbox.events", () -> relays.statuses().stream()
                                .mapToDouble(SqlOutbox.Status::events).reduce(Double::sum).orElse(Double.NaN))
                        .description("Events that wait to be published")
                        .tag("outbox", properties.name()).register(registry);
                Gauge.builder("kvonce.outbox.oldest.age", () -> relays.statuses().stream()
                                .mapToDouble(status -> status.oldestAge().toMillis() / 1e3).max().orElse(Double.NaN))
                        .description("Age of the oldest waiting event").baseUnit("seconds")
                        .tag("outbox", properties.name()).register(registry);
            };
        }
    }
}
