package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.RejectedExecutionException;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.EventListener;
import org.springframework.kafka.annotation.DltHandler;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.annotation.RetryableTopic;
import org.springframework.kafka.config.ContainerCustomizer;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.support.KafkaHeaders;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.transaction.annotation.Transactional;

/** What takes the place of the application's error handler. */
class ErrorHandlingTest extends WithBroker<KafkaBroker> {
    ErrorHandlingTest() throws Exception {
        super(new KafkaBroker());
    }

    static class Classifying extends Scripted {
        final List<DeadLetterEvent> events = new CopyOnWriteArrayList<>();

        @KafkaListener(id = "${test.name}", topics = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY,
                giveUpOn = IllegalArgumentException.class, waitOn = RejectedExecutionException.class)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }

        @EventListener
        public void recover(DeadLetterEvent event) {
            events.add(event);
            throw new IllegalStateException("this must not repeat the letter");
        }

        public List<DeadLetterEvent> events() {
            return events;
        }
    }

    @Test
    void givesUpAndWaitsAsDeclaredAndPublishesAnEvent() throws Exception {
        script.fail("a", new IllegalStateException(new RejectedExecutionException(new IllegalArgumentException())));
        send("a", "b");
        start(Classifying.class);
        awaitPatience();
        Exception invalid = new IllegalStateException(new NumberFormatException());
        script.fail("a", invalid);
        awaitLedger("b");
        awaitLetters("HANDLER_FAILED");
        assertThat(count("failed")).isZero();
        assertThat(app.getBean(Classifying.class).events()).singleElement()
                .extracting("consumer", "key", "code", "cause").containsExactly(name, "a", "HANDLER_FAILED", invalid);
    }

    static class CountsAttempts extends Scripted {
        @KafkaListener(id = "${test.name}", topics = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY)
        @Transactional
        public void on(String body, @Header(KafkaHeaders.DELIVERY_ATTEMPT) int attempt) throws Exception {
            script.run(attempt + body);
        }

        @Bean
        static ContainerCustomizer<Object, Object, ConcurrentMessageListenerContainer<Object, Object>> customizer() {
            return container -> {
                container.getContainerProperties().setDeliveryAttemptHeader(true);
                container.getContainerProperties().setMicrometerTagsProvider(record -> Map.of());
            };
        }
    }

    @Test
    void keepsTheAttemptHeaderAndWarnsOfHooksThatSeeBytes() throws Exception {
        script.fail("1", new IllegalStateException());
        send("a");
        start(CountsAttempts.class);
        awaitLedger("2a");
        awaitLog("tags provider gets each record's key and value as bytes");
    }

    static class OtherGroup {
        final List<String> letters = new CopyOnWriteArrayList<>();

        @RetryableTopic(attempts = "1", autoCreateTopics = "false")
        @KafkaListener(groupId = "${test.name}-old", topics = "${test.name}", properties = "auto.offset.reset=earliest")
        void on(String body) { }

        @DltHandler
        void dead(String body, @Header(KafkaHeaders.ORIGINAL_TOPIC) String topic,
                @Header(KafkaHeaders.DLT_ORIGINAL_CONSUMER_GROUP) String group,
                @Header(KafkaHeaders.EXCEPTION_CAUSE_FQCN) String cause) {
            letters.add(String.join(" ", topic, group, cause));
        }
    }

    @Test
    void warnsOfAnotherGroupsDltHandlerAndWritesItsHeaders() throws Exception {
        script.fail("a", new ArithmeticException());
        send("a");
        start(List.of(KafkaTest.Plain.class, OtherGroup.class));
        awaitLog("also reach the @DltHandler of group " + name + "-old");
        eventually(() -> assertThat(app.getBean(OtherGroup.class).letters)
                .containsExactly(name + " " + name + " java.lang.ArithmeticException"));
    }
}
