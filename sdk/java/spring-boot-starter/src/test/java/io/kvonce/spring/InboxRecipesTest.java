package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import io.kvonce.spring.InboxRecipes.Accounts;
import io.kvonce.spring.InboxRecipes.Payments;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.support.converter.MessageConversionException;
import org.springframework.amqp.support.converter.MessageConverter;
import org.springframework.amqp.support.converter.SimpleMessageConverter;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.util.function.ThrowingConsumer;

class InboxRecipesTest extends Servers {
    private static final String WARNING = "calls Inbox.once with Spring's default error handler";
    private static final byte[] UNPARSABLE = {(byte) 0xff, 0};
    /** More than Kafka's default handler makes, and than a quorum queue's default delivery limit. */
    private static final int OUTAGE_ATTEMPTS = 22;

    /** The rest of the application. It counts the transactions that cannot begin. */
    static class Application implements TransactionExecutionListener {
        final AtomicInteger failures = new AtomicInteger();

        @Bean
        Accounts accounts(Script script) {
            return payment -> ThrowingConsumer.of(script::run).accept(payment.text());
        }

        /** The converter of the application's other listeners cannot read payments. */
        @Bean
        MessageConverter otherConverter() {
            return new SimpleMessageConverter() {
                @Override
                public Object fromMessage(Message message) {
                    throw new MessageConversionException("not JSON");
                }
            };
        }

        /** A negative acknowledgment waits for at least one poll. */
        @Bean
        static BeanPostProcessor quickPolls() {
            return new BeanPostProcessor() {
                @Override
                public Object postProcessBeforeInitialization(Object bean, String name) {
                    if (bean instanceof ConcurrentKafkaListenerContainerFactory<?, ?> factory) {
                        factory.getContainerProperties().setPollTimeout(20);
                    }
                    return bean;
                }
            };
        }

        @Override
        public void afterBegin(TransactionExecution transaction, Throwable failure) {
            if (failure != null) {
                failures.incrementAndGet();
            }
        }
    }

    /** Without a pool, each attempt in an outage fails at once. */
    private void startRecipe(Class<?>... samples) {
        List<Class<?>> beans = new ArrayList<>(List.of(Application.class, Payments.class));
        beans.addAll(List.of(samples));
        start(beans, "payments.topic=" + name, "payments.group=" + name, "payments.queue=" + name,
                "spring.datasource.type=org.springframework.jdbc.datasource.SimpleDriverDataSource",
                "spring.rabbitmq.username=admin", "spring.rabbitmq.password=admin",
                "spring.kafka.consumer.auto-offset-reset=earliest",
                "logging.level.org.springframework.kafka=off", "logging.level.io.kvonce.spring.InboxRecipes=off");
    }

    private void send(Broker broker, String... bodies) throws Exception {
        for (String body : bodies) {
            broker.send(name, body.getBytes(UTF_8), Map.of());
        }
    }

    /** Sends duplicates and bad messages, and then breaks the database in the middle of a transaction. */
    private void exercise(Broker broker, Runnable start) throws Exception {
        script.fail("poison", new IllegalStateException("poison"));
        send(broker, "a 1", "a 1", "b 1", "poison 1", "a 2");
        broker.send(name, UNPARSABLE, Map.of());
        send(broker, "c 1");
        start.run();
        awaitLedger("a 1", "b 1", "c 1");
        eventually(() -> assertThat(countDeadLetters(broker)).isEqualTo(3));

        AtomicBoolean first = new AtomicBoolean(true);
        script.action = body -> {
            if (first.getAndSet(false)) {
                setDatabaseUp(false);
            }
        };
        send(broker, "d 1", "c 1", "e 1");
        eventually(() -> assertThat(app.getBean(Application.class).failures).hasValueGreaterThan(OUTAGE_ATTEMPTS));
        if (broker instanceof KafkaBroker kafka) {
            eventually(() -> assertThat(committed(kafka)).isEqualTo(7));
        }
        setDatabaseUp(true);
        awaitLedger("a 1", "b 1", "c 1", "d 1", "e 1");
        assertThat(broker.read(name + broker.suffix())).map(Broker.Stored::body)
                .containsExactlyInAnyOrder("poison 1".getBytes(UTF_8), "a 2".getBytes(UTF_8), UNPARSABLE);
    }

    /** RabbitBroker cannot read a queue while messages arrive. */
    private long countDeadLetters(Broker broker) throws Exception {
        String target = name + broker.suffix();
        return broker instanceof RabbitBroker rabbit ? rabbit.channel.messageCount(target) : broker.read(target).size();
    }

    private long committed(KafkaBroker broker) throws Exception {
        OffsetAndMetadata offset = broker.admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get()
                .get(new TopicPartition(name, 0));
        return offset == null ? 0 : offset.offset();
    }

    private void exerciseKafka(Class<?> listener, CapturedOutput output) throws Exception {
        try (KafkaBroker broker = new KafkaBroker()) {
            broker.create(name);
            broker.create(name + broker.suffix());
            exercise(broker, () -> startRecipe(InboxRecipes.KafkaSetup.class, listener));
            eventually(() -> assertThat(committed(broker)).isEqualTo(10));
            assertThat(output.getAll().contains("group " + name + " " + WARNING)).isFalse();
            assertThat(app.containsBean("kafkaTemplate")).as("Boot's template").isTrue();
        }
    }

    private void exerciseRabbit(Class<?> listener) throws Exception {
        try (RabbitBroker broker = new RabbitBroker()) {
            for (Queue queue : new InboxRecipes.RabbitSetup().paymentQueues(name).getDeclarablesByType(Queue.class)) {
                broker.channel.queueDeclare(queue.getName(), true, false, false, queue.getArguments());
            }
            exercise(broker,
                    () -> startRecipe(InboxRecipes.RabbitSetup.class, InboxRecipes.RabbitPayments.class, listener));
            app.close(); // The broker takes back whatever has not been acknowledged.
            eventually(() -> assertThat(broker.channel.consumerCount(name)).isZero());
            assertThat(broker.channel.messageCount(name)).isZero();
        }
    }

    @Test
    void kafkaManualAcknowledgment(CapturedOutput output) throws Exception {
        exerciseKafka(InboxRecipes.KafkaManualListener.class, output);
    }

    @Test
    void kafkaBatches(CapturedOutput output) throws Exception {
        exerciseKafka(InboxRecipes.KafkaBatchListener.class, output);
    }

    @Test
    void retryTopics(CapturedOutput output) throws Exception {
        exerciseKafka(InboxRecipes.RetryTopicListener.class, output);
        assertThat(script.calls).filteredOn("poison 1"::equals).hasSize(3);
    }

    @Test
    void rabbitManualAcknowledgment() throws Exception {
        exerciseRabbit(InboxRecipes.RabbitManualListener.class);
    }

    @Test
    void rabbitBatches() throws Exception {
        exerciseRabbit(InboxRecipes.RabbitBatchListener.class);
    }

    /** The two listeners share a group, and only the container of the @Once method has an error handler. */
    static class Mixed extends Scripted {
        private final Payments payments;

        Mixed(Payments payments) {
            this.payments = payments;
        }

        @KafkaListener(topics = "${test.name}", groupId = "${test.name}")
        @Once(consumer = "debits", key = KEY)
        @Transactional
        public void annotated(String body) throws Exception {
            script.run(body);
        }

        @KafkaListener(topics = "${test.name}-plain", groupId = "${test.name}")
        public void plain(String body) {
            payments.apply(body.getBytes(UTF_8));
        }
    }

    @Test
    void sharesKeysWithOnceAndWarnsOfTheDefaultErrorHandler() throws Exception {
        try (KafkaBroker broker = new KafkaBroker()) {
            for (String suffix : List.of("", "-plain", "-dlt")) {
                broker.create(name + suffix);
            }
            startRecipe(Mixed.class);
            app.getBean(Payments.class).apply("a 1".getBytes(UTF_8));
            send(broker, "a 1", "b 1");
            awaitLedger("a 1", "b 1");
            for (String body : List.of("b 1", "c 1")) {
                broker.send(name + "-plain", body.getBytes(UTF_8), Map.of());
            }
            awaitLedger("a 1", "b 1", "c 1");
            awaitLog("group " + name + " " + WARNING);
            assertThat(broker.read(name + "-dlt")).isEmpty();
        }
    }

    @Test
    void guidePrintsTheTestedSamples() throws IOException {
        String samples = Files.readString(Path.of("src/test/java/io/kvonce/spring/InboxRecipes.java"));
        assertThat(Pattern.compile("(?ms)^<!-- test: recipe -->\n```java\n(.*?)^```$")
                .matcher(Files.readString(Path.of("../../../docs/sql/spring.md"))).results())
                .isNotEmpty().allSatisfy(block -> assertThat(samples).containsIgnoringWhitespaces(block.group(1)));
    }
}
