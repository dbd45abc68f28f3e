package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.aopalliance.intercept.MethodInterceptor;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.GroupAuthorizationException;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.kafka.config.KafkaListenerEndpointRegistry;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;

/** Commits of offsets and of Kafka transactions that fail. */
class KafkaCommitTest extends WithBroker<KafkaBroker> {
    private static final Queue<RuntimeException> FAULTS = new ConcurrentLinkedQueue<>();

    KafkaCommitTest() throws Exception {
        super(new KafkaBroker());
    }

    @SuppressWarnings("unchecked")
    private static <T> T failing(T client, Class<?> type, String method) {
        ProxyFactory proxy = new ProxyFactory();
        proxy.setTarget(client);
        proxy.addInterface(type);
        proxy.addAdvice((MethodInterceptor) call -> {
            if (call.getMethod().getName().equals(method) && !FAULTS.isEmpty()) {
                throw FAULTS.remove();
            }
            return call.proceed();
        });
        return (T) proxy.getProxy();
    }

    static class FailingCommits {
        @Autowired
        void decorate(ConsumerFactory<Object, Object> factory) {
            factory.addPostProcessor(consumer -> failing(consumer, Consumer.class, "commitSync"));
        }
    }

    static List<RuntimeException> faults() {
        return List.of(new WakeupException(), new GroupAuthorizationException("Spring skips the error handler"));
    }

    /** Spring repeats a commit that a rebalance has deferred between the next poll and its records. */
    @ParameterizedTest
    @MethodSource("faults")
    void skipsNoRecordIfADeferredCommitFails(RuntimeException fault) throws Exception {
        script.action = body -> {
            if (body.equals("a")) {
                FAULTS.addAll(List.of(new RebalanceInProgressException(), fault));
            }
        };
        send("a", "b", "c");
        start(List.of(KafkaTest.Plain.class, FailingCommits.class), "spring.kafka.consumer.max-poll-records=1",
                "spring.kafka.listener.auth-exception-retry-interval=10ms");
        awaitLedger("a", "b", "c");
        assertThat(FAULTS).isEmpty();
    }

    @Test
    void deliversRecordsOnceAfterAnImmediatePause() throws Exception {
        start(KafkaTest.Plain.class, "spring.kafka.listener.auto-startup=false");
        var container = app.getBean(KafkaListenerEndpointRegistry.class).getListenerContainer(name);
        container.getContainerProperties().setPauseImmediate(true);
        script.action = body -> {
            script.repair();
            container.pause();
        };
        send("a", "b", "c");
        container.start();
        eventually(() -> assertThat(container.isContainerPaused()).isTrue());
        container.resume();
        send("d");
        awaitLedger("a", "b", "c", "d");
        assertThat(count("duplicate")).isZero();
    }

    @Test
    void warnsOfARecreatedTopic() throws Exception {
        send("a");
        start(KafkaTest.Plain.class, "spring.kafka.consumer.properties.allow.auto.create.topics=false",
                "spring.kafka.consumer.properties.metadata.max.age.ms=1000",
                "logging.level.io.kvonce.spring.KafkaTopicIds=debug");
        awaitLog("The topic " + name + " has the ID");
        broker.delete(name);
        broker.create(name);
        send("b", "c");
        awaitLog("the topic " + name + " was deleted and created again");
    }

    @Test
    void commitsADeadLetterThatIsTheLastRecord() throws Exception {
        send("a 1", "a 2");
        start(KafkaTest.Plain.class);
        awaitLetters("CONFLICT");
        eventually(() -> assertThat(broker.admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get())
                .extractingByKey(new TopicPartition(name, 0)).extracting("offset").isEqualTo(2L));
    }

    @Test
    void keepsALetterIfAKafkaTransactionFailsAfterTheDatabaseCommit() throws Exception {
        var producers = new DefaultKafkaProducerFactory<>(Map.of("bootstrap.servers", server("KAFKA")),
                new StringSerializer(), new StringSerializer());
        producers.setTransactionIdPrefix(name);
        producers.addPostProcessor(producer -> failing(producer, Producer.class, "commitTransaction"));
        script.action = body -> new KafkaTemplate<>(producers).send(name, 1, null, "event").get();
        FAULTS.addAll(List.of(new TimeoutException("first"), new TimeoutException("after completion")));
        send("a");
        try {
            start(KafkaTest.Plain.class);
            awaitLetters("FOLLOW_UP_FAILED");
            assertThat(replay()).isEqualTo(Map.of("follow_up_failed", 1L));
            assertThat(script.calls).containsExactly("a");
        } finally {
            FAULTS.clear();
            producers.destroy();
        }
    }
}
