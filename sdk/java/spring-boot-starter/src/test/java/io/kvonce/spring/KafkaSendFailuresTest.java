package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.kvonce.KvonceException;
import io.kvonce.spring.InboxRecipes.KafkaBatchListener;
import io.kvonce.spring.InboxRecipes.KafkaSetup;
import io.kvonce.spring.InboxRecipes.Payments;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.ProducerInterceptor;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.util.function.ThrowingConsumer;

/** What follows a Kafka send that fails or gets no response. */
class KafkaSendFailuresTest extends WithKafkaReplies {
    private static final String NO_PATIENCE = "kvonce.retry.max-outage=0s";

    KafkaSendFailuresTest() throws Exception {
    }

    static class GivingUp extends Scripted {
        @KafkaListener(id = "${test.name}", topics = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY, giveUpOn = RuntimeException.class)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    /** Holds back the broker's responses, by blocking the producer's I/O thread. */
    public static class Stall implements ProducerInterceptor<Object, Object> {
        static volatile CompletableFuture<Void> end = CompletableFuture.completedFuture(null);

        @Override
        public void onAcknowledgement(RecordMetadata metadata, Exception error) {
            end.join();
        }

        @Override
        public ProducerRecord<Object, Object> onSend(ProducerRecord<Object, Object> record) {
            return record;
        }

        @Override
        public void configure(Map<String, ?> settings) {
        }

        @Override
        public void close() {
        }
    }

    @AfterEach
    void endStall() {
        Stall.end.complete(null);
    }

    /** Adds the manual's batch listener, for a second topic. */
    static class Recipe {
        @Bean
        InboxRecipes.Accounts accounts(Script script) {
            return payment -> ThrowingConsumer.of(script::run).accept(payment.text());
        }
    }

    /** One test covers both kinds of listener, because each must outlast the time limit. */
    @Test
    void waitsForASilentBrokerWithoutCountingOrSendingAgain() throws Exception {
        String batches = name + "-batches";
        broker.create(batches);
        broker.create(batches + "-dlt");
        start(List.of(GivingUp.class, Recipe.class, Payments.class, KafkaSetup.class, KafkaBatchListener.class),
                NO_PATIENCE, "payments.topic=" + batches, "payments.group=" + batches,
                "spring.datasource.hikari.maximum-pool-size=3",
                "spring.kafka.producer.properties.interceptor.classes=" + Stall.class.getName());
        Stall.end = new CompletableFuture<>();
        script.action = this::reply;
        send("a 1");
        broker.send(batches, "b 1".getBytes(UTF_8), Map.of());

        awaitPatience();
        awaitLog("Cannot apply " + batches); // The recipe's attempts have run out.
        awaitLedger();
        assertThat(script.calls).containsExactlyInAnyOrder("a 1", "b 1");

        endStall();
        eventually(() -> assertThat(database.queryForList("SELECT body FROM ledger", String.class))
                .containsExactlyInAnyOrder("a 1", "b 1"));
        assertThat(storedReplies()).containsExactlyInAnyOrder("a 1", "a 1", "b 1", "b 1");
        assertThat(broker.read(batches + "-dlt")).isEmpty();
    }

    @Test
    void runsAMessageAgainAtOnceAfterAnotherFailure() {
        start(List.of(), LINGER);
        catchThrowable(() -> inTransaction(() -> once("a", () -> {
            reply("first");
            throw new IllegalStateException("another message of the batch has failed");
        })));
        inTransaction(() -> once("a", () -> reply("second")));
        assertThat(storedReplies()).containsExactly("first", "second");
    }

    @Test
    void waitsIfAnOutageMakesTheSendItselfFail() throws Exception {
        try (ServerSocket silentBroker = new ServerSocket(0, 0, InetAddress.getLoopbackAddress())) {
            start(GivingUp.class, NO_PATIENCE, "spring.kafka.producer.properties.max.block.ms=20",
                    "spring.kafka.producer.bootstrap-servers=localhost:" + silentBroker.getLocalPort());
            script.action = this::reply;
            send("a");
            awaitPatience();
            script.repair();
            awaitLedger("a");
        }
    }

    @Test
    void doesNotTakeAMissingTopicOrPartitionForAnOutage() throws Exception {
        start(GivingUp.class, "spring.kafka.producer.properties.max.block.ms=500");
        script.action = topic -> template().send(topic, 7, null, "reply");
        send("missing-" + name, replies);
        awaitLetters("HANDLER_FAILED", "HANDLER_FAILED");
    }

    private String topicThatRejectsRecords() throws Exception {
        String topic = name + "-small";
        NewTopic small = new NewTopic(topic, 1, (short) 1).configs(Map.of("max.message.bytes", "1"));
        broker.admin.createTopics(List.of(small)).all().get();
        return topic;
    }

    @Test
    void countsARecordThatTheBrokerRejects() throws Exception {
        String topic = topicThatRejectsRecords();
        start(KafkaTest.Plain.class, LINGER);
        script.action = body -> template().send(topic, body);
        send("a");
        assertThat(awaitLetters("HANDLER_FAILED").get(0).headers().get("kvonce-reason"))
                .contains("Kafka has rejected a send", "larger than");
        assertThat(script.calls).hasSize(3);
        awaitLedger();
    }

    @Test
    void reportsAFollowUpWhoseSendFails() throws Exception {
        String topic = topicThatRejectsRecords();
        start(List.of(KafkaTest.Plain.class, Hooks.class), LINGER);
        script.action = body -> app.publishEvent(new AfterCommit(() -> template().send(topic, body)));
        send("a");
        awaitLetters("FOLLOW_UP_FAILED");
        awaitLedger("a");
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void failsTheTransactionForAnImmediateFailureThatIsNotThrown(boolean hasCallback) {
        start(List.of());
        ProducerRecord<Object, Object> oversized = replyRecord("x".repeat(2_000_000));
        Throwable error = catchThrowable(() -> inTransaction(() -> once("a", () -> {
            script.jdbc.update("INSERT INTO ledger (body) VALUES ('a')");
            template().execute(producer ->
                    hasCallback ? producer.send(oversized, (metadata, failure) -> { }) : producer.send(oversized));
        })));
        assertThat(error).isInstanceOf(KvonceException.class).hasMessageContaining("max.request.size");
        assertThat(Inbox.isOutage(error)).isFalse();
        awaitLedger();
    }

    @Test
    void makesAMessageUncertainIfItsSendFailsInClusterMode() throws Exception {
        String topic = topicThatRejectsRecords();
        start(InCluster.class, LINGER, "kvonce.cluster.endpoints=" + server("HTTP"));
        script.action = body -> template().send(topic, body);
        send("a");
        awaitLetters("UNCERTAIN");
        awaitLedger("a");
    }
}
