package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.apache.kafka.clients.producer.BufferExhaustedException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.util.function.ThrowingConsumer;

/** The application's callbacks work as they do without a commit that waits for their sends. */
class KafkaCallbacksTest extends WithKafkaReplies {
    private static final String LOCK = "UPDATE ledger SET body = body WHERE body = 'shared'";

    KafkaCallbacksTest() throws Exception {
    }

    private void append(String body, String suffix) {
        database.update("UPDATE ledger SET body = body || ? WHERE body = ?", suffix, body);
    }

    @Test
    void runsAfterTheCommitAndBeforeItsHooks() throws Exception {
        start(List.of(KafkaTest.Plain.class, Hooks.class), LINGER);
        script.action = body -> {
            CompletableFuture<?> callback = reply(body).thenRun(() -> append(body, " sent"));
            app.publishEvent(new AfterCommit(callback::join));
        };
        send("a", "b");
        awaitCount("applied", 2);
        awaitLedger("a sent", "b sent");
    }

    /** Commits a transaction on another thread, which flushes this thread's records too. */
    private void letAnotherListenerFlush() {
        CompletableFuture.runAsync(() -> inTransaction(() -> once("other", () -> reply("other")))).join();
    }

    @Test
    void isNotHastenedByTheFlushOfAnotherListener() {
        start(List.of(), LINGER);
        inTransaction(() -> once("a", () -> {
            script.jdbc.update("INSERT INTO ledger (body) VALUES ('a')");
            reply("a").thenRun(() -> append("a", " sent"));
            letAnotherListenerFlush();
            assertThat(storedReplies()).containsExactly("a", "other");
        }));
        awaitLedger("a sent");
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void aTransactionCanAwaitASendThatAnotherListenerHasFlushed(boolean flushes) {
        start(List.of(), flushes ? LINGER : "spring.kafka.producer.properties.linger.ms=1000");
        inTransaction(() -> {
            CompletableFuture<?> sent = reply("a");
            letAnotherListenerFlush();
            if (flushes) {
                assertThat(CompletableFuture.runAsync(template()::flush)).succeedsWithin(Duration.ofMinutes(1));
            }
            assertThat(sent).succeedsWithin(Duration.ofMinutes(1));
        });
    }

    /** Returns when the future of another thread's send has completed. */
    private void awaitAnotherSender() {
        CompletableFuture<?> sent = CompletableFuture.supplyAsync(() -> reply("unrelated")).join();
        letAnotherListenerFlush();
        assertThat(sent).succeedsWithin(Duration.ofMinutes(2));
    }

    @Test
    void thatWaitsForItsLingerDelaysNoOtherSender() {
        start(List.of(), LINGER);
        inTransaction(() -> {
            CompletableFuture<?> early = reply("a");
            awaitAnotherSender();
            assertThat(early).isNotDone();
        });
    }

    /** Returns a connection whose open transaction blocks the commit of the ledger's row "a". */
    private Connection obstructCommit() throws SQLException {
        database.execute("ALTER TABLE ledger ADD UNIQUE (body) DEFERRABLE INITIALLY DEFERRED");
        Connection obstacle = database.getDataSource().getConnection();
        obstacle.setAutoCommit(false);
        obstacle.createStatement().execute("INSERT INTO ledger (body) VALUES ('a')");
        return obstacle;
    }

    private void awaitBlockedCommit() {
        String blocked = "SELECT count(*) FROM pg_stat_activity WHERE datname = ? AND wait_event_type = 'Lock'";
        eventually(() -> assertThat(database.queryForObject(blocked, Integer.class, name)).isOne());
    }

    /** Makes the listener send records whose callbacks add their numbers to the returned list. */
    private List<Integer> recordCallbacksOf(List<Integer> numbers) {
        List<Integer> finished = new CopyOnWriteArrayList<>();
        script.action = body -> numbers.forEach(number -> sendWithCallback(body, () -> finished.add(number)));
        return finished;
    }

    @Test
    void ofASlowCommitDelayNoOtherSenderAndKeepTheirOrder() throws Exception {
        start(KafkaTest.Plain.class, LINGER);
        List<Integer> numbers = IntStream.range(0, 20).boxed().toList();
        List<Integer> finished = recordCallbacksOf(numbers);
        try (Connection obstacle = obstructCommit()) {
            send("a");
            awaitBlockedCommit();
            awaitAnotherSender();
            assertThat(finished).isEmpty();
            obstacle.rollback();
        }
        eventually(() -> assertThat(finished).isEqualTo(numbers));
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void ofASlowCommitHaveRunWhenFlushOrCloseReturns(boolean flushes) throws Exception {
        start(KafkaTest.Plain.class, LINGER);
        List<Integer> finished = recordCallbacksOf(List.of(1, 2, 3));
        Runnable wait = flushes ? template()::flush : template().getProducerFactory()::reset;
        FutureTask<List<Integer>> finishedAtReturn = new FutureTask<>(() -> {
            wait.run();
            return List.copyOf(finished);
        });
        try (Connection obstacle = obstructCommit()) {
            send("a");
            awaitBlockedCommit();
            Thread waiter = new Thread(finishedAtReturn);
            waiter.start();
            eventually(() -> assertThat(waiter.getStackTrace()).extracting(StackTraceElement::getMethodName)
                    .contains("awaitQueued"));
            obstacle.rollback();
        }
        assertThat(finishedAtReturn.get()).containsExactly(1, 2, 3);
    }

    @Test
    void runsAfterARollback() {
        start(List.of(), LINGER);
        database.execute("ALTER TABLE ledger ADD UNIQUE (body) DEFERRABLE INITIALLY DEFERRED");
        List<CompletableFuture<?>> sent = new ArrayList<>();
        Throwable error = catchThrowable(() -> inTransaction(() -> once("a", () -> {
            script.jdbc.update("INSERT INTO ledger (body) VALUES ('a'), ('a')");
            sent.add(reply("a"));
        })));
        assertThat(error).rootCause().hasMessageContaining("duplicate key");
        assertThat(storedReplies()).containsExactly("a");
        eventually(() -> assertThat(sent.get(0)).isCompleted());
    }

    @Test
    void mayNeedTheLockOfTheTransactionThatWaits() throws Exception {
        database.update("INSERT INTO ledger (body) VALUES ('shared')");
        start(KafkaTest.Plain.class, LINGER);
        script.action = body -> {
            script.jdbc.update(LOCK);
            reply("first").thenRun(() -> append("shared", " once"));
            reply("second").thenRun(() -> append("shared once", " twice"));
        };
        send("a");
        awaitLedger("shared once twice", "a");
        assertThat(script.calls).containsExactly("a");
    }

    @Test
    void ofAnotherSenderMayBlockOnAListenersLock() throws Exception {
        database.update("INSERT INTO ledger (body) VALUES ('shared')");
        start(KafkaTest.Plain.class, LINGER);
        CountDownLatch blocked = new CountDownLatch(1);
        script.action = body -> {
            script.jdbc.update(LOCK);
            CompletableFuture.runAsync(() -> {
                reply("other").thenRun(() -> {
                    blocked.countDown();
                    append("shared", " sent");
                });
                template().flush();
            });
            blocked.await();
            reply(body);
        };
        send("a");
        awaitLedger("shared sent", "a");
        assertThat(storedReplies()).containsExactly("other", "a");
    }

    @Test
    void letsTheMethodAwaitItsSend() throws Exception {
        start(KafkaTest.Plain.class);
        script.action = body -> reply(body).join();
        send("a", "b");
        awaitLedger("a", "b");
        assertThat(storedReplies()).containsExactly("a", "b");
    }

    private Future<?> sendWithCallback(String body, Runnable callback) {
        return template().execute(producer -> producer.send(replyRecord(body), (metadata, error) -> callback.run()));
    }

    @Test
    void haveRunInOrderWhenTheFutureFlushOrCloseReturns() throws Exception {
        start(List.of());
        List<Integer> finished = new CopyOnWriteArrayList<>();
        List<ThrowingConsumer<Future<?>>> waits = List.of(
                Future::get, last -> template().flush(), last -> template().getProducerFactory().reset());
        List<Integer> numbers = IntStream.range(0, 20).boxed().toList();
        for (ThrowingConsumer<Future<?>> wait : waits) {
            finished.clear();
            Future<?> last = sendWithCallback("failing", () -> {
                throw new IllegalStateException("a callback's failure affects no other");
            });
            for (int number : numbers) {
                last = sendWithCallback("reply", () -> {
                    database.execute("SELECT 1"); // This is much slower than a send.
                    finished.add(number);
                });
            }
            wait.accept(last);
            assertThat(finished).isEqualTo(numbers);
        }
    }

    @Test
    void aFullQueueRejectsSendersAndRecovers() {
        start(List.of(), "spring.kafka.producer.buffer-memory=100KB",
                "spring.kafka.producer.properties.max.block.ms=2000");
        String kilobyte = "x".repeat(1000);
        CompletableFuture<Void> lock = new CompletableFuture<>();
        CompletableFuture<Void> nested = new CompletableFuture<>();
        sendWithCallback("first", () -> {
            lock.join();
            reply("from a callback").thenRun(() -> nested.complete(null));
        });
        AtomicInteger accepted = new AtomicInteger();
        Throwable error = catchThrowable(() -> {
            while (accepted.get() < 1000) {
                reply(kilobyte);
                accepted.incrementAndGet();
            }
        });
        lock.complete(null);

        assertThat(error).rootCause().isInstanceOf(BufferExhaustedException.class).hasMessageContaining("callbacks");
        assertThat(Inbox.isOutage(error)).isTrue();
        assertThat(accepted).hasValueLessThan(250);
        eventually(() -> assertThat(nested).isCompleted());
        reply("last").join();
        assertThat(storedReplies()).hasSize(accepted.get() + 3);
    }
}
