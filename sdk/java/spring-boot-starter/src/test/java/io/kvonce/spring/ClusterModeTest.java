package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.kvonce.Attempt;
import io.kvonce.Client;
import io.kvonce.Declined;
import io.kvonce.Message;
import io.kvonce.NotSent;
import io.kvonce.OnceOptions;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.SocketTimeoutException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.aspectj.lang.ProceedingJoinPoint;
import org.aspectj.lang.annotation.Around;
import org.aspectj.lang.annotation.Aspect;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.transaction.TransactionException;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionAspectSupport;

class ClusterModeTest extends WithBroker<RabbitBroker> {
    private static final String CLUSTER = "kvonce.cluster.endpoints[0]=" + server("HTTP");

    ClusterModeTest() throws Exception {
        super(new RabbitBroker());
    }

    static class Charge extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY, store = Once.Store.CLUSTER, idempotencyWindow = "${test.window:}",
                giveUpOn = TransactionException.class) // It must not apply before the method has started.
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    static class Rerunnable extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY, store = Once.Store.CLUSTER, rerunnable = true)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    static class InSql extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    private static void inbox(String... arguments) throws Exception {
        ProcessBuilder command = new ProcessBuilder(server("KVCLIENT"), "inbox").redirectErrorStream(true);
        command.command().addAll(List.of(arguments));
        command.command().add("--endpoints=" + server("GRPC"));
        Process process = command.start();
        String output = new String(process.getInputStream().readAllBytes(), UTF_8);
        assertThat(process.waitFor()).as(output).isZero();
    }

    @Test
    void skipsAKeyImportedIntoTheCluster(@TempDir Path dir) throws Exception {
        inbox("import", name, Files.writeString(dir.resolve("keys.txt"), "a\n").toString());
        start(Charge.class, CLUSTER);
        send("a 1", "a 2");
        awaitCount("duplicate", 2);
        assertThat(script.calls).isEmpty();
    }

    @Test
    void neverRepeatsAFailedSideEffectUntilAnOperatorAllowsIt() throws Exception {
        script.fail("bad", new UncheckedIOException(new SocketTimeoutException()));
        send("a 1", "a 1", "a 2", "bad", "b");
        start(Charge.class, CLUSTER, "kvonce.retry.max-attempts=1", "kvonce.cluster.lease=5s");
        awaitLetters("CONFLICT", "UNCERTAIN");
        awaitLedger("a 1", "b");
        script.repair();
        assertThat(replay()).doesNotContainKey("applied");
        assertThat(script.calls).containsExactly("a 1", "bad", "b");
        eventually(() -> inbox("resolve", name, "bad", "--not-applied")); // once the lease has ended
        assertThat(replay()).containsEntry("applied", 1L);
    }

    @Test
    void retriesWithinTheWindowWithOneIdempotencyKey() throws Exception {
        Set<String> keys = ConcurrentHashMap.newKeySet();
        script.action = body -> {
            keys.add(Attempt.current().idempotencyKey());
            throw new IllegalStateException();
        };
        send("a");
        start(Charge.class, CLUSTER, "test.window=24h");
        assertThat(awaitLetters("UNCERTAIN").get(0).headers().get("kvonce-reason")).contains("IllegalStateException");
        assertThat(script.calls).hasSize(3);
        assertThat(keys).hasSize(1);
    }

    @Test
    void rejectsARerunnableMessageUntilAnOperatorRetriesIt() throws Exception {
        script.fail("a", new IllegalStateException());
        send("a");
        start(Rerunnable.class, CLUSTER);
        awaitLetters("DEAD");
        assertThat(script.calls).hasSize(3);
        script.repair();
        inbox("retry", name, "a");
        assertThat(replay()).isEqualTo(Map.of("applied", 1L));
        awaitLedger("a");
    }

    @Test
    void waitsWhileNothingCanHaveBeenSent() throws Exception {
        start(Charge.class, CLUSTER, IMPATIENT_POOL);
        setDatabaseUp(false);
        send("a");
        awaitPatience();
        script.fail("a", new NotSent("closed", new RetryLater("maintenance")));
        setDatabaseUp(true);
        awaitLog("maintenance");
        awaitPatience();
        script.fail("a", NotSent.uncounted("closed", null));
        awaitPatience();
        inbox("pause", name);
        awaitLog("the consumer is paused");
        script.repair();
        awaitPatience();
        inbox("resume", name);
        awaitLedger("a");
    }

    @Test
    void isNotBlockedByExtremeMessages() throws Exception {
        send("..", "k".repeat(4097), "é".repeat(2048), "big " + "x".repeat(5 << 20), "big " + "y".repeat(5 << 20));
        broker.send(name, "a".getBytes(UTF_8), Map.of("correlation-id", "é\n".repeat(2000)));
        start(Charge.class, CLUSTER);
        awaitLetters("INVALID_ARGUMENT", "INVALID_ARGUMENT", "CONFLICT");
        awaitCount("applied", 3);
    }

    @Test
    void waitsForAHungCluster() throws Exception {
        try (ServerSocket hung = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"))) {
            send("a");
            start(Charge.class, "kvonce.cluster.endpoints=http://127.0.0.1:" + hung.getLocalPort(),
                    "kvonce.cluster.timeout=1s", "kvonce.retry.max-attempts=1");
            awaitCount("waiting", 1);
            app.close();
        }
        start(Charge.class, CLUSTER);
        awaitLedger("a");
    }

    @Test
    void keepsMessagesIfTheClusterRefusesTheWindow() throws Exception {
        send("a");
        start(Charge.class, CLUSTER, "test.window=1s");
        awaitHealth("DOWN");
        assertThat(count("dead_lettered")).isZero();
    }

    @Test
    void commitsExactlyTheAttemptThatItRecords() throws Exception {
        script.action = body -> {
            if (body.equals("checked") && script.calls.size() == 1) {
                throw new IOException("Spring would commit");
            } else if (body.equals("silent")) {
                TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
            }
        };
        send("checked", "silent");
        start(Rerunnable.class, CLUSTER);
        awaitLetters("DEAD");
        awaitLedger("checked");
    }

    @Test
    void doesNotRecordATransactionThatPostgresHasRolledBack() throws Exception {
        script.action = body -> catchThrowable(() -> script.jdbc.execute("SELECT 1/0"));
        send("a");
        start(Rerunnable.class, CLUSTER);
        awaitLetters("DEAD");
        awaitLog("its transaction cannot commit");
    }

    static class WithoutTransaction extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY, store = Once.Store.CLUSTER)
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    @Test
    void warnsIfPostgresRollsBackAServicesTransaction() throws Exception {
        start(List.of(WithoutTransaction.class, ServiceLayerTest.Accounts.class), CLUSTER);
        script.action = body -> app.getBean(ServiceLayerTest.Accounts.class)
                .inTransaction(() -> catchThrowable(() -> script.jdbc.execute("SELECT 1/0")));
        send("a");
        awaitLog("Accounts.inTransaction instead of committing it");
    }

    @Aspect
    static class Retrying {
        @Around("@annotation(org.springframework.amqp.rabbit.annotation.RabbitListener)")
        Object around(ProceedingJoinPoint call) throws Throwable {
            try {
                return call.proceed();
            } catch (NotSent e) {
                return call.proceed();
            }
        }
    }

    @Test
    void keepsAnAspectFromRepeatingTheMethod() throws Exception {
        script.action = body -> {
            if (script.calls.size() == 1) {
                throw new NotSent("closed", null);
            }
        };
        send("a");
        start(List.of(Charge.class, Retrying.class), CLUSTER);
        awaitCount("applied", 1);
        assertThat(script.calls).hasSize(2);
    }

    @Test
    void aSqlListenerCallsTheClusterOnlyForAHandlerWithoutWrites() throws Exception {
        start(InSql.class, CLUSTER, "kvonce.retry.max-attempts=1");
        Client client = app.getBean(Client.class);
        OnceOptions plain = OnceOptions.defaults();
        script.action = body -> {
            OnceOptions options = body.equals("declared") ? plain.withoutDatabaseWrites() : plain;
            client.once(name + "-inner", Message.of(body), options, attempt -> script.calls.add("charged " + body));
        };
        send("undeclared", "declared");
        awaitLetters("HANDLER_FAILED");
        awaitLedger("declared");
        assertThat(script.calls).containsExactly("undeclared", "declared", "charged declared");
    }

    @Test
    void endsTheRetriesAfterAnotherCallsDecline() throws Exception {
        start(Rerunnable.class, CLUSTER);
        Client client = app.getBean(Client.class);
        OnceOptions options = OnceOptions.defaults().withoutDatabaseWrites();
        script.action = body -> client.once(name + "-inner", Message.of(body), options, attempt -> {
            throw new Declined("card expired");
        });
        send("a");
        awaitLetters("HANDLER_FAILED");
    }
}
