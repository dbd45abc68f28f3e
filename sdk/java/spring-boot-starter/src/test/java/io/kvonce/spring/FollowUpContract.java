package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import io.kvonce.GiveUp;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.transaction.event.TransactionalEventListener;

/** What becomes of a listener's work after the commit, with either broker. */
abstract class FollowUpContract<B extends Broker> extends WithBroker<B> {
    private static final int HALTED = 86;
    /** Lets a Kafka consumer replace a halted one without waiting for its session to expire. */
    private static final String STATIC_MEMBER = "spring.kafka.consumer.properties.group.instance.id=only";

    final Class<?> listener;

    FollowUpContract(B broker, Class<?> listener) throws Exception {
        super(broker);
        this.listener = listener;
    }

    record AfterCommit(Runnable work) {
    }

    static class Events {
        @TransactionalEventListener
        public void on(AfterCommit event) {
            event.work().run();
        }
    }

    /** An application that halts in its first follow-up. The arguments are its listener and its properties. */
    static class Halting {
        public static void main(String[] arguments) throws Exception {
            Script script = new Script();
            AfterCommit halt = new AfterCommit(() -> Runtime.getRuntime().halt(HALTED));
            new SpringApplicationBuilder(Base.class, Events.class, Class.forName(arguments[0]))
                    .initializers((GenericApplicationContext context) -> {
                        script.action = body -> context.publishEvent(halt);
                        context.registerBean(Script.class, () -> script);
                    }).run(arguments);
        }
    }

    /** Starts another consumer of the same keys, and returns once it has finished a copy of the message. */
    private void deliverCopy(String body) throws Exception {
        ConfigurableApplicationContext first = app;
        String copies = name + "copies";
        broker.create(copies);
        broker.create(copies + broker.suffix());
        broker.send(copies, body.getBytes(UTF_8), Map.of("copy", "yes"));
        start(listener, "test.source=" + copies);
        try {
            awaitCount("duplicate", 1);
            assertThat(count("dead_lettered")).isZero();
        } finally {
            app.close();
            app = first;
        }
    }

    List<String> results() {
        return database.queryForList("SELECT convert_from(result, 'UTF8') FROM kvonce_inbox_messages", String.class);
    }

    void awaitErasure() {
        eventually(() -> assertThat(results()).containsOnly("null"));
    }

    void followUpWith(Runnable work) {
        script.action = body -> app.publishEvent(new AfterCommit(work));
    }

    @Test
    void keepsALetterIfTheProcessHaltsAfterTheCommit(@TempDir Path directory) throws Exception {
        send("a");
        Path log = directory.resolve("log");
        Process process = new ProcessBuilder(Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                "-XX:TieredStopAtLevel=1", "-cp", System.getProperty("java.class.path"), Halting.class.getName(),
                listener.getName(), "--test.name=" + name, "--spring.datasource.url=" + url(name), "--" + STATIC_MEMBER)
                .redirectErrorStream(true).redirectOutput(log.toFile()).start();
        try {
            assertThat(process.waitFor(5, TimeUnit.MINUTES)).isTrue();
            assertThat(process.exitValue()).as(Files.readString(log)).isEqualTo(HALTED);
        } finally {
            process.destroyForcibly();
        }
        send("a");
        start(listener, STATIC_MEMBER);
        awaitCount("duplicate", 1);
        Map<String, String> labels = awaitLetters("FOLLOW_UP_FAILED").get(0).headers();
        assertThat(labels).containsEntry("kvonce-consumer", "(applied) " + name);
        awaitLedger("a");
        awaitErasure();
    }

    @Test
    void writesNoLetterForACopyThatArrivesDuringTheFollowUp() throws Exception {
        CompletableFuture<Void> copied = new CompletableFuture<>();
        start(List.of(listener, Events.class));
        followUpWith(copied::join);
        send("a");
        try {
            awaitLedger("a");
            deliverCopy("a");
            assertThat(results()).singleElement().asString().startsWith("{\"kvonce_follow_up\":\"").contains(name);
        } finally {
            copied.complete(null);
        }
        awaitCount("applied", 1);
        assertThat(results()).containsExactly("null");
        assertThat(count("dead_lettered")).isZero();
    }

    @Test
    void keepsALetterIfAReplaysCommitHasSkippedItsFollowUp() throws Exception {
        start(List.of(listener, Events.class, ServiceLayerTest.LostResponse.class));
        script.fail("a", new GiveUp("not yet"));
        send("a");
        awaitLetters("HANDLER_FAILED");
        script.calls.clear();
        followUpWith(() -> { });
        assertThat(replay()).isEqualTo(Map.of("failed", 1L));
        assertThat(replay()).isEqualTo(Map.of("duplicate", 1L));
        assertThat(results()).containsExactly("null");
        assertThat(replay()).containsEntry("follow_up_failed", 1L);
        awaitLedger("a");
    }
}
