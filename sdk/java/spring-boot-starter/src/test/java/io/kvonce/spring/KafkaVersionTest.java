package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.List;
import java.util.Locale;
import org.junit.jupiter.api.Test;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.annotation.Bean;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.core.OverridingClassLoader;
import org.springframework.core.io.DefaultResourceLoader;
import org.springframework.kafka.config.ContainerCustomizer;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.util.ClassUtils;

/** Versions of Spring Kafka with and without a method that it plans to remove. */
class KafkaVersionTest extends WithBroker<KafkaBroker> {
    private static final String DEPRECATED = "getTransactionManager";

    KafkaVersionTest() throws Exception {
        super(new KafkaBroker());
    }

    /** Loads Spring Kafka and its users again, and renames the method in Spring's listener package. */
    private static final class WithoutDeprecatedMethod extends OverridingClassLoader {
        WithoutDeprecatedMethod() {
            super(KafkaVersionTest.class.getClassLoader());
        }

        @Override
        protected boolean isEligibleForOverriding(String name) {
            return name.startsWith("io.kvonce.spring.")
                    || name.startsWith("org.springframework.") && name.toLowerCase(Locale.ROOT).contains("kafka");
        }

        @Override
        protected byte[] transformIfNecessary(String name, byte[] bytes) {
            if (!name.startsWith(ContainerProperties.class.getPackageName())) {
                return bytes;
            }
            // A name of the same length keeps the class file valid.
            String renamed = DEPRECATED.toUpperCase(Locale.ROOT);
            return new String(bytes, ISO_8859_1).replace(DEPRECATED, renamed).getBytes(ISO_8859_1);
        }
    }

    @Test
    void worksWithoutTheContainersDeprecatedTransactionManager() throws Exception {
        ClassLoader loader = new WithoutDeprecatedMethod();
        assertThat(ClassUtils.hasMethod(loader.loadClass(ContainerProperties.class.getName()), DEPRECATED)).isFalse();
        Class<?> scriptType = loader.loadClass(Script.class.getName());
        ClassLoader original = ClassUtils.overrideThreadContextClassLoader(loader);
        try {
            app = new SpringApplicationBuilder(new DefaultResourceLoader(loader),
                    loader.loadClass(Base.class.getName()), loader.loadClass(KafkaTest.Plain.class.getName()))
                    .initializers(context -> ((GenericApplicationContext) context).registerBean(scriptType))
                    .properties("test.name=" + name, "spring.datasource.url=" + url(name)).run();
        } finally {
            Thread.currentThread().setContextClassLoader(original);
        }
        send("a", "a", "b");
        awaitLedger("a", "b");
    }

    static class DeprecatedTransactions {
        @Bean
        @SuppressWarnings("removal")
        ContainerCustomizer<Object, Object, ConcurrentMessageListenerContainer<Object, Object>> transactions(
                PlatformTransactionManager manager) {
            return container -> container.getContainerProperties().setTransactionManager(manager);
        }
    }

    @Test
    void rejectsTheDeprecatedTransactionManagerWhileItExists() {
        assertThatThrownBy(() -> start(List.of(KafkaTest.Plain.class, DeprecatedTransactions.class)))
                .hasStackTraceContaining("use a container factory without a transaction manager");
    }
}
