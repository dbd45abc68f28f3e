package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.kvonce.GiveUp;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Timer;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationHandler;
import io.micrometer.observation.ObservationRegistry;
import io.micrometer.observation.transport.ReceiverContext;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.ConnectException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;
import org.springframework.core.NestedExceptionUtils;

/** What a listener does with either broker. */
abstract class BrokerContract<B extends Broker> extends WithBroker<B> {
    private final Class<?> listener;

    BrokerContract(B broker, Class<?> listener) throws Exception {
        super(broker);
        this.listener = listener;
    }

    @Test
    void skipsDuplicatesAndDeadLettersPoisonUntilAReplay() throws Exception {
        script.fail("bad", new IOException("a checked\nexception"));
        send("a 1", "a 1", "a 2", "bad", " no key", "b");
        start(listener);
        awaitLedger("a 1", "b");
        assertThat(script.calls).containsExactly("a 1", "bad", "bad", "bad", "b");
        Broker.Stored letter = awaitLetters("CONFLICT", "HANDLER_FAILED", "INVALID_ARGUMENT").get(1);
        assertThat(letter.body()).asString(UTF_8).isEqualTo("bad");
        assertThat(letter.headers()).containsEntry("kvonce-consumer", name).containsEntry("correlation-id", "trace-7")
                .containsEntry("kvonce-reason", "the listener failed: java.io.IOException: a checked exception");
        assertThat(count("duplicate")).isOne();

        for (var change : List.of(Map.of("kvonce-timestamp", "2020-01-01T00:00:00Z"), Map.of("kvonce-consumer", "x"))) {
            Map<String, String> headers = new HashMap<>(letter.headers());
            headers.putAll(change);
            broker.send(target, "skipped".getBytes(UTF_8), headers);
        }
        script.repair();
        assertThat(replay())
                .isEqualTo(Map.of("applied", 1L, "conflict", 1L, "failed", 1L, "too_old", 1L, "other_consumer", 1L));
        assertThat(replay()).doesNotContainKey("applied").containsEntry("too_old", 1L);
        awaitLedger("a 1", "b", "bad");
    }

    @Test
    void waitsForTheDatabaseAtStartupAndWithinAnAttempt() throws Exception {
        setDatabaseUp(false);
        start(listener, IMPATIENT_POOL);
        send("a", "b");
        awaitPatience();
        awaitLog("Waiting with message \"a\" of consumer " + name);
        awaitHealth("UP");
        script.action = body -> {
            script.repair();
            script.jdbc.execute("SELECT pg_terminate_backend(pg_backend_pid())");
        };
        setDatabaseUp(true);
        awaitLedger("a", "b");
        assertThat(count("failed")).isZero();
    }

    private double blockedAge() {
        return app.getBean(MeterRegistry.class).get("kvonce.listener.blocked").timeGauge().value();
    }

    @Test
    void reportsTheAgeOfAFailingMessage() throws Exception {
        script.fail("a", new IllegalStateException());
        send("a");
        start(listener, "kvonce.retry.max-attempts=1000000");
        eventually(() -> assertThat(blockedAge()).isGreaterThan(0.5).isLessThan(600));
        awaitHealth("UP");
        script.repair();
        eventually(() -> assertThat(blockedAge()).isZero());
    }

    static class Observed implements ObservationHandler<ReceiverContext<?>> {
        final List<String> ends = new CopyOnWriteArrayList<>();

        @Override
        public boolean supportsContext(Observation.Context context) {
            return context instanceof ReceiverContext;
        }

        @Override
        public void onStop(ReceiverContext<?> context) {
            ends.add(context.getError() == null
                    ? "none" : NestedExceptionUtils.getMostSpecificCause(context.getError()).getMessage());
        }
    }

    @Test
    void endsObservationsWithTheOriginalException() throws Exception {
        script.fail("bad", new GiveUp("no such account"));
        send("bad", "a 1", "a 2");
        start(List.of(listener, Observed.class), "spring.kafka.listener.observation-enabled=true",
                "spring.rabbitmq.listener.simple.observation-enabled=true");
        eventually(() -> assertThat(app.getBean(Observed.class).ends).hasSize(3)
                .startsWith("no such account", "none").last().asString().contains("same key"));
        awaitCount("dead_lettered", 2);
        script.action = body -> assertThat(app.getBean(ObservationRegistry.class).getCurrentObservation()).isNotNull();
        assertThat(replay()).as("a replay is observed too").containsEntry("applied", 1L);
    }

    @Test
    void springsTimerCountsADeadLetterAsAFailure() throws Exception {
        script.fail("bad", new GiveUp("no such account"));
        send("bad", "a", "b");
        start(listener);
        eventually(() -> assertThat(app.getBean(MeterRegistry.class).getMeters())
                .filteredOn(meter -> meter.getId().getName().matches("spring\\.(kafka|rabbitmq)\\.listener"))
                .map(meter -> meter.getId().getTag("result") + " " + ((Timer) meter).count())
                .contains("success 2", "failure 1"));
    }

    @Test
    void waitsForADependencyAndKeepsTheOrderAcrossARestart() throws Exception {
        script.fail("b", new UncheckedIOException(new ConnectException("refused")));
        send("a", "b", "c", "d");
        start(listener);
        awaitPatience();
        script.fail("b", new RetryLater("maintenance"));
        awaitPatience();
        app.close();
        script.repair();
        start(listener);
        awaitLedger("a", "b", "c", "d");
    }

    @Test
    void waitsForTheDeadLetterTarget() throws Exception {
        script.action = body -> {
            if (body.equals("bad")) {
                Thread.currentThread().interrupt(); // as after a caught InterruptedException
                throw new GiveUp("no such account");
            }
        };
        start(listener);
        broker.delete(target);
        send("bad", "a");
        awaitLog("cannot write to the dead-letter");
        broker.create(target);
        awaitLetters("HANDLER_FAILED");
        awaitLedger("a");
        assertThat(script.calls).containsExactly("bad", "a");
    }

    @Test
    void requiresTheDeadLetterTarget() throws Exception {
        broker.delete(target);
        assertThatThrownBy(() -> start(listener)).hasStackTraceContaining(target + "] does not exist; create it");
    }

    @Test
    void stopsWithoutLossIfATableDisappears() throws Exception {
        start(listener);
        database.execute("DROP TABLE kvonce_inbox_messages");
        send("a", "b");
        awaitLog("Stopping consumer");
        awaitHealth("DOWN");
        app.close();
        start(listener);
        awaitLedger("a", "b");
    }
}
