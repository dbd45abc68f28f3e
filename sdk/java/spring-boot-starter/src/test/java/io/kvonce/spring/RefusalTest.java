package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.context.annotation.Bean;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.kafka.annotation.KafkaHandler;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.annotation.RetryableTopic;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.KafkaListenerErrorHandler;
import org.springframework.kafka.retrytopic.RetryTopicConfiguration;
import org.springframework.kafka.retrytopic.RetryTopicConfigurationBuilder;
import org.springframework.kafka.support.Acknowledgment;
import org.springframework.messaging.handler.annotation.SendTo;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;

/** Unsafe configurations fail at startup, naming the method and the remedy. */
class RefusalTest extends Servers {
    @Retention(RetentionPolicy.RUNTIME)
    @interface Refused {
        String value();
    }

    static Stream<Class<?>> declarations() {
        return Stream.of(RefusalTest.class.getDeclaredClasses()).filter(c -> c.isAnnotationPresent(Refused.class));
    }

    @ParameterizedTest
    @MethodSource("declarations")
    void refusesDeclaration(Class<?> listener) {
        assertRefused(listener, listener.getAnnotation(Refused.class).value());
    }

    @ParameterizedTest
    @CsvSource({
        "spring.kafka.listener.ack-mode=manual, spring.Inbox",
        "spring.kafka.consumer.enable-auto-commit=true, enable.auto.commit=false",
        "spring.kafka.listener.type=batch, spring.Inbox",
        "spring.kafka.producer.transaction-id-prefix=tx, without a transaction manager",
        "spring.rabbitmq.listener.simple.acknowledge-mode=none, AUTO",
        "spring.rabbitmq.listener.simple.acknowledge-mode=manual, spring.Inbox",
        "spring.rabbitmq.listener.simple.batch-size=5, without batching",
        "spring.rabbitmq.listener.type=direct, SimpleRabbitListenerContainerFactory",
        "kvonce.sql.create-schema=false, create-schema=true",
    })
    void refusesProperty(String property, String remedy) {
        assertRefused(property.contains("kafka") ? OnKafka.class : OnRabbit.class, remedy, property);
    }

    @Test
    void refusesADelayWithoutItsUnit() {
        assertThatThrownBy(() -> start(OnKafka.class, "kvonce.retry.initial-delay=1"))
                .hasStackTraceContaining("check its unit");
    }

    private void assertRefused(Class<?> listener, String remedy, String... properties) {
        assertThatThrownBy(() -> start(listener, properties)).satisfies(error ->
                assertThat(NestedExceptionUtils.getMostSpecificCause(error))
                        .isInstanceOf(OnceConfigurationException.class)
                        .hasMessageContainingAll(listener.getName() + ".on", remedy));
    }

    @Refused("remove noRollbackFor")
    static class NoRollback {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional(noRollbackFor = IOException.class)
        void on(String body) { }
    }

    @Refused("remove readOnly")
    static class ReadOnly {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional(readOnly = true)
        void on(String body) { }
    }

    @Refused("propagation REQUIRED")
    static class NewTransaction {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        void on(String body) { }
    }

    @Refused("name a manager")
    static class UnknownManager {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional("other")
        void on(String body) { }
    }

    @Refused("public instance method")
    static class PrivateMethod {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional
        private void on(String body) { }
    }

    @Refused("remove final")
    static class FinalMethod {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional
        final void on(String body) { }
    }

    @Refused("put @KafkaListener")
    static class NoListener {
        @Once(consumer = "c", key = "#body")
        @Transactional
        void on(String body) { }
    }

    @Refused("add @Once to every handler")
    @KafkaListener(topics = "t", groupId = "g")
    static class ForgottenHandler {
        @KafkaHandler
        @Once(consumer = "c", key = "#body")
        @Transactional
        void on(String body) { }

        @KafkaHandler
        void other(byte[] body) { }
    }

    @Refused("remove that annotation, or replace @Once with the bean io.kvonce.spring.Inbox")
    static class RetryTopics {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional
        @RetryableTopic
        void on(String body) { }
    }

    @Refused("RetryTopicConfiguration")
    static class RetryTopicBean {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional
        void on(String body) { }

        @Bean
        static RetryTopicConfiguration retries(KafkaTemplate<?, ?> template) {
            return RetryTopicConfigurationBuilder.newInstance().doNotAutoCreateRetryTopics().create(template);
        }
    }

    @Refused("@Async")
    static class Asynchronous {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional
        @Async
        void on(String body) { }
    }

    @Refused("@SendTo")
    static class Replying {
        @RabbitListener(queues = "q")
        @Once(consumer = "c", key = "#body")
        @Transactional
        @SendTo("r")
        void on(String body) { }
    }

    @Refused("return void")
    static class Deferred {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional
        CompletableFuture<String> on(String body) {
            return CompletableFuture.completedFuture(body);
        }
    }

    @Refused("remove the Acknowledgment")
    static class Acknowledging {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional
        void on(String body, Acknowledgment ack) { }
    }

    @Refused("errorHandler")
    static class KafkaSwallowing {
        @KafkaListener(topics = "t", groupId = "g", errorHandler = "ignore")
        @Once(consumer = "c", key = "#body")
        @Transactional
        void on(String body) { }

        @Bean
        static KafkaListenerErrorHandler ignore() {
            return (message, error) -> "";
        }
    }

    @Refused("returnExceptions")
    static class RabbitSwallowing {
        @RabbitListener(queues = "q", returnExceptions = "true")
        @Once(consumer = "c", key = "#body")
        @Transactional
        void on(String body) { }
    }

    @Refused("#bdy is unknown")
    static class UnknownVariable {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#bdy")
        @Transactional
        void on(String body) { }
    }

    @Refused("no property id")
    static class UnknownProperty {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body.id")
        @Transactional
        void on(String body) { }
    }

    @Refused("does not depend")
    static class ConstantKey {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "body")
        @Transactional
        void on(String body) { }
    }

    @Refused("both or neither")
    static class NoSequence {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body", entity = "#body")
        @Transactional
        void on(String body) { }
    }

    @Refused("own dead letters")
    static class Loop {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body", deadLetters = "t")
        @Transactional
        void on(String body) { }
    }

    @Refused("kvonce.cluster.endpoints")
    static class NoCluster {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body", store = Once.Store.CLUSTER)
        void on(String body) { }
    }

    @Refused("store = CLUSTER")
    static class WrongStore {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body", rerunnable = true)
        @Transactional
        void on(String body) { }
    }

    @Refused("its own consumer")
    static class SharedConsumer {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional
        void on(String body) { }

        @RabbitListener(queues = "q")
        @Once(consumer = "c", key = "#body")
        @Transactional
        void on(byte[] body) { }
    }

    static class OnKafka {
        @KafkaListener(topics = "t", groupId = "g")
        @Once(consumer = "c", key = "#body")
        @Transactional
        void on(String body) { }
    }

    static class OnRabbit {
        @RabbitListener(queues = "q")
        @Once(consumer = "c", key = "#body")
        @Transactional
        void on(String body) { }
    }
}
