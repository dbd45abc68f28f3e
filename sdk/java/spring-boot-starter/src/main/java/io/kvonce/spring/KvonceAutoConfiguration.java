package io.kvonce.spring;

import io.kvonce.Client;
import io.kvonce.ClientBuilder;
import io.micrometer.core.instrument.FunctionCounter;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.TimeGauge;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.Predicate;
import org.springframework.amqp.rabbit.config.RabbitListenerConfigUtils;
import org.springframework.amqp.rabbit.listener.RabbitListenerEndpointRegistry;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.LazyInitializationExcludeFilter;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.config.KafkaListenerConfigUtils;
import org.springframework.kafka.config.KafkaListenerEndpointRegistry;

/**
 * Enables {@link Once}. It looks up other beans only when it needs them, so it does not depend on
 * the order of Boot's auto-configurations, or on their packages, which differ between versions.
 */
@AutoConfiguration
@EnableConfigurationProperties(KvonceProperties.class)
public final class KvonceAutoConfiguration {
    KvonceAutoConfiguration() {
    }

    @Bean
    static OncePostProcessor kvoncePostProcessor(ObjectProvider<Listeners> listeners) {
        return new OncePostProcessor(listeners);
    }

    @Bean
    static LazyInitializationExcludeFilter kvonceEagerBeans() {
        return (name, definition, type) -> OncePostProcessor.mustBeEager(type);
    }

    @Bean
    @Conditional(HealthFactory.Enabled.class)
    static HealthFactory kvonceHealthIndicator(ObjectProvider<Listeners> listeners) {
        return new HealthFactory(listeners);
    }

    @Bean
    InboxTables kvonceInboxTables(KvonceProperties properties) {
        return new InboxTables(properties);
    }

    @Bean
    Listeners kvonceListeners(KvonceProperties properties, InboxTables tables, ConfigurableApplicationContext context) {
        return new Listeners(properties, tables, context);
    }

    @Bean
    DeadLetters kvonceDeadLetters(Listeners listeners) {
        return new DeadLetters(listeners);
    }

    @Bean
    ApplicationRunner kvonceReplay(KvonceProperties properties, DeadLetters deadLetters) {
        return arguments -> properties.replay().forEach(deadLetters::replay);
    }

    @Bean
    @ConditionalOnMissingBean
    @Conditional(HasEndpoints.class)
    Client kvonceClient(KvonceProperties properties) {
        KvonceProperties.Cluster cluster = properties.cluster();
        ClientBuilder builder = Client.builder().endpoints(cluster.endpoints()).timeout(cluster.timeout());
        Optional.ofNullable(cluster.token()).ifPresent(builder::token);
        Predicate<Path> needed = file -> properties.enabled() || Files.exists(file); // Tests lack production's files.
        Optional.ofNullable(cluster.tokenFile()).map(Path::of).filter(needed).ifPresent(builder::tokenFile);
        Optional.ofNullable(cluster.caFile()).map(Path::of).filter(needed).ifPresent(builder::caFile);
        return builder.build();
    }

    /** Unlike ConditionalOnProperty, this also recognizes a list in YAML. */
    static final class HasEndpoints implements Condition {
        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            return Binder.get(context.getEnvironment()).bind("kvonce.cluster.endpoints", String[].class)
                    .map(endpoints -> endpoints.length > 0).orElse(false);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(JdbcTemplate.class)
    static class Jdbc {
        @Bean
        static CallerTransaction.Installer kvonceTransactionFollower() {
            return new CallerTransaction.Installer();
        }

        @Bean
        static Participants kvonceParticipants(ObjectProvider<Listeners> listeners) {
            return new Participants(listeners);
        }

        @Bean
        Inbox kvonceInbox(InboxTables tables, KvonceProperties properties, ObjectProvider<Inbox.ListenerCheck> checks) {
            return new Inbox(tables, properties.enabled(), checks.getIfAvailable(() -> () -> { }));
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(KafkaListenerEndpointRegistry.class)
    static class Kafka {
        @Bean
        static BeanFactoryPostProcessor kvonceKafkaRegistry() {
            return OncePostProcessor.replaceRegistry(
                    KafkaListenerConfigUtils.KAFKA_LISTENER_ENDPOINT_REGISTRY_BEAN_NAME, KafkaRegistry.class);
        }

        @Bean
        static KafkaSenderInstaller kvonceKafkaSenderInstaller(ObjectProvider<KvonceProperties> properties) {
            return new KafkaSenderInstaller(properties);
        }

        @Bean
        DefaultHandlerWarning kvonceDefaultHandlerWarning(ObjectProvider<KafkaListenerEndpointRegistry> registries) {
            return new DefaultHandlerWarning(registries);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(RabbitListenerEndpointRegistry.class)
    static class Rabbit {
        @Bean
        static BeanFactoryPostProcessor kvonceRabbitRegistry() {
            return OncePostProcessor.replaceRegistry(
                    RabbitListenerConfigUtils.RABBIT_LISTENER_ENDPOINT_REGISTRY_BEAN_NAME, RabbitRegistry.class);
        }

        @Bean
        static RabbitSenderInstaller kvonceRabbitSenderInstaller(ObjectProvider<KvonceProperties> properties) {
            return new RabbitSenderInstaller(properties);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterRegistry.class)
    static class Metrics {
        @Bean
        SmartInitializingSingleton kvonceMeters(Listeners listeners, ObjectProvider<MeterRegistry> meters) {
            return () -> meters.ifUnique(registry -> listeners.all().forEach(listener -> bind(listener, registry)));
        }

        private static void bind(OnceListener listener, MeterRegistry registry) {
            listener.counts.forEach((outcome, count) ->
                    FunctionCounter.builder("kvonce.listener.attempts", count, LongAdder::doubleValue)
                            .description("Attempts at messages of @Once listeners")
                            .tags("consumer", listener.consumer, "outcome", outcome).register(registry));
            TimeGauge.builder("kvonce.listener.blocked", listener, TimeUnit.NANOSECONDS, l -> l.blockedAge().toNanos())
                    .description("Time since the first attempt at the oldest unfinished message")
                    .tags("consumer", listener.consumer).register(registry);
        }
    }
}
