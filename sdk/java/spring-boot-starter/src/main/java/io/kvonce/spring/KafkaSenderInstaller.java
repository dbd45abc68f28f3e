package io.kvonce.spring;

import java.time.Duration;
import java.util.List;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerConfig;
import org.apache.kafka.common.config.ConfigDef;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaOperations;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.core.ProducerFactory;
import org.springframework.kafka.core.ProducerPostProcessor;
import org.springframework.kafka.core.RoutingKafkaTemplate;

/**
 * Installs a {@link KafkaSender} in the application's producers. A template has room for only one
 * listener and one interceptor, which the application may need.
 */
final class KafkaSenderInstaller extends SenderInstaller {
    KafkaSenderInstaller(ObjectProvider<KvonceProperties> properties) {
        super(properties, KafkaOperations.class, ProducerFactory.class);
    }

    @Override
    void watch(Object sender) {
        // A routing template has no single factory.
        Object factory = sender instanceof KafkaTemplate<?, ?> template && !(sender instanceof RoutingKafkaTemplate)
                ? template.getProducerFactory() : sender;
        if (factory instanceof DefaultKafkaProducerFactory<?, ?> producers) {
            decorate(producers);
        }
    }

    private static <K, V> void decorate(DefaultKafkaProducerFactory<K, V> factory) {
        Decorator<K, V> decorator = new Decorator<>(factory);
        if (factory.getPostProcessors().contains(decorator)) {
            return;
        }
        for (ProducerPostProcessor<K, V> existing : List.copyOf(factory.getPostProcessors())) {
            if (existing instanceof Decorator) { // A copy of a factory inherits it, but can have other settings.
                factory.removePostProcessor(existing);
            }
        }
        factory.addPostProcessor(decorator);
    }

    private record Decorator<K, V>(ProducerFactory<K, V> factory) implements ProducerPostProcessor<K, V> {
        @Override
        public Producer<K, V> apply(Producer<K, V> producer) {
            KafkaCallbacks callbacks = new KafkaCallbacks(setting(ProducerConfig.BUFFER_MEMORY_CONFIG),
                    Duration.ofMillis(setting(ProducerConfig.MAX_BLOCK_MS_CONFIG)));
            KafkaFlushes flushes =
                    new KafkaFlushes(producer, Duration.ofMillis(setting(ProducerConfig.LINGER_MS_CONFIG)));
            return Decorators.wrap(producer, new KafkaSender<>(producer, callbacks, flushes));
        }

        private long setting(String name) {
            Object fallback = ProducerConfig.configDef().defaultValues().get(name);
            Object value = factory.getConfigurationProperties().getOrDefault(name, fallback);
            return (Long) ConfigDef.parseType(name, value, ConfigDef.Type.LONG);
        }
    }
}
