package io.kvonce;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HexFormat;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.logging.Logger;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

class SqlInboxTest extends Database {
    private static final Message MESSAGE = Message.of("payment-1").withBody("USD 5");
    private SqlInbox inbox;

    @BeforeEach
    void createTables() throws SQLException {
        inbox = SqlInbox.of(dialect, "debits").withTablePrefix(prefix);
        inbox.createSchema(source);
        commit("CREATE TABLE $_effects (n INTEGER NOT NULL)");
    }

    private void effect(Connection connection) throws SQLException {
        execute(connection, "INSERT INTO $_effects VALUES (1)");
    }

    /** Commits even after an exception, as a careless caller might. */
    private Receipt.Status deliver(Message message, SqlInbox.Handler<Exception> handler) throws Exception {
        try {
            return inbox.once(tx, message, handler).status();
        } finally {
            tx.commit();
        }
    }

    private Receipt.Status deliver(Message message) throws Exception {
        return deliver(message, this::effect);
    }

    @Test
    void duplicatesGetTheStoredResultAndOtherContentConflicts() {
        inbox.once(tx, MESSAGE, Serializer.string(), c -> "é");
        Message retry = MESSAGE.withBody("resent").withFingerprint("USD 5");
        assertEquals(new Receipt<>(Receipt.Status.DUPLICATE, "é"),
                inbox.once(tx, retry, Serializer.string(), c -> "again"));
        assertEquals(Action.DEAD_LETTER, Checks.failsWith("CONFLICT", () -> deliver(MESSAGE.withBody("6"))).action());
    }

    @Test
    void replacesOnlyTheExpectedResult() throws SQLException {
        Serializer<String> text = Serializer.string();
        inbox.onceWithoutSavepoint(tx, MESSAGE, text, c -> null);
        inbox.replaceResult(tx, MESSAGE, text, null, "é");
        tx.commit();
        inbox.replaceResult(source, MESSAGE, text, "É", "unexpected");
        assertEquals("é", inbox.onceWithoutSavepoint(tx, MESSAGE, text, c -> "again").result());
        assertEquals(Receipt.Status.DUPLICATE, inbox.once(tx, MESSAGE, c -> { }).status());
        tx.commit();
        inbox.replaceResult(source, MESSAGE, text, "é", null);
        assertEquals(new Receipt<>(Receipt.Status.DUPLICATE, null), inbox.once(tx, MESSAGE, text, c -> "again"));
    }

    @Test
    void importReportsExistingRowsAndLeavesThemUnchanged() throws Exception {
        List<String> states = List.of("dead", "pending", "released", "stale", "done");
        for (String state : states) {
            deliver(Message.of(state));
            commit("UPDATE $_messages SET expires_at = 7, state = '" + state + "' WHERE state = 'done'");
        }
        var rejected = List.of(new ImportReport.Rejected<>("dead", "dead"),
                new ImportReport.Rejected<>("pending", "unfinished"),
                new ImportReport.Rejected<>("released", "unfinished"));
        assertEquals(new ImportReport<>(1, 2, rejected),
                inbox.importKeys(source, Stream.concat(states.stream(), Stream.of("payment-1"))::iterator));
        assertEquals(3, count("(SELECT DISTINCT state FROM $_messages WHERE expires_at = 7) AS unchanged"));
        assertEquals(3, count("$_messages WHERE state IN ('done', 'stale') AND expires_at > 7")); // retained anew
        assertEquals(Receipt.Status.DUPLICATE, deliver(MESSAGE));
        for (Object key : new Object[] {7L, "", null}) {
            Checks.failsWith("INVALID_ARGUMENT", () -> inbox.importKeys(source, Collections.singleton(key)));
        }
    }

    @Test
    void importRejectsAMisreadStringButNotItsBytes() {
        for (String key : List.of(" a", "a\t", "a\u00A0", "a\n", "a\rb", "a\0b", "\uFEFFa", "a\uFFFDb")) {
            var error = Checks.failsWith("INVALID_ARGUMENT", () -> inbox.importKeys(source, List.of("a b", key)));
            assertTrue(error.detail().matches("keys\\[1]: key (contains|starts).*as bytes.*"), error.detail());
            assertEquals(1, inbox.importKeys(source, List.of(Bytes.utf8("key", key))).imported());
        }
    }

    @Test
    void importNoticesThatTheDatabaseLostABatch() throws SQLException {
        List<String> first = Stream.iterate(0, n -> n + 1).limit(500).map(n -> "key-" + n).toList();
        for (List<String> rest : List.of(List.<String>of(), List.of("last"), first)) {
            commit("DELETE FROM $_messages");
            Stream<String> keys = Stream.of(true, false).flatMap(isFirst -> {
                if (!isFirst) {
                    assertDoesNotThrow(() -> commit("DELETE FROM $_messages"));
                }
                return (isFirst ? first : rest).stream();
            });
            var error = Checks.failsWith("UNAVAILABLE", () -> inbox.importKeys(source, keys::iterator));
            assertTrue(error.detail().contains("has lost"), error.detail());
        }
    }

    @Test
    void importWarnsOfAnEmptyInput() {
        List<String> warnings = new ArrayList<>();
        Logger log = Logger.getLogger("io.kvonce");
        log.setFilter(line -> line.getMessage().contains("input has no keys") && warnings.add(line.getMessage()));
        try {
            inbox.importKeys(source, List.of("a"));
            inbox.importKeys(source, List.of());
        } finally {
            log.setFilter(null);
        }
        assertEquals(1, warnings.size());
    }

    @Test
    void importedKeySuitsEverySerializer() {
        Serializer<Long> decimal = new Serializer<>() {
            @Override
            public byte[] encode(Long value) {
                return Bytes.utf8("result", value.toString());
            }

            @Override
            public Long decode(byte[] stored) {
                return Long.valueOf(Bytes.text(stored));
            }
        };
        byte[] key = {0, -1};
        inbox.importKeys(source, List.of(key));
        assertEquals(new Receipt<>(Receipt.Status.DUPLICATE, null), inbox.once(tx, Message.of(key), decimal, c -> 1L));
    }

    @Test
    void concurrentDeliveriesApplyOnce() throws Exception {
        Callable<Void> worker = () -> {
            try (Connection connection = begin()) {
                for (int i = 0; i < 20; i++) {
                    inbox.onceWithoutSavepoint(connection, Message.of("m" + i), this::effect);
                    connection.commit();
                }
            }
            return null;
        };
        for (Future<Void> done : threads.invokeAll(Collections.nCopies(4, worker))) {
            done.get();
        }
        assertEquals(20, count("$_effects"));
    }

    @Test
    void anyThrowableUndoesOnlyItsOwnCall() throws Exception {
        effect(tx);
        for (Throwable thrown : List.of(new IOException(), new StackOverflowError(), new GiveUp("no"))) {
            assertSame(thrown, assertThrows(Throwable.class, () -> inbox.once(tx, MESSAGE, c -> {
                effect(c);
                throw thrown;
            })));
        }
        assertEquals(Receipt.Status.APPLIED, deliver(MESSAGE));
        assertEquals(2, count("$_effects"));
    }

    @Test
    void errorsOfTheHandlersStatementsAreUnchangedAndNotTransient() {
        for (String sql : List.of("INSERT INTO $_effects VALUES (NULL)", "SELECT * FROM $_missing")) {
            SQLException error = assertThrows(SQLException.class, () -> deliver(MESSAGE, c -> execute(c, sql)));
            assertFalse(dialect.isTransient(error), sql);
        }
        refusals.set(1);
        assertTrue(dialect.isTransient(Checks.failsWith("UNAVAILABLE", () -> inbox.check(source))));
    }

    @Test
    void sequencesMustIncrease() throws Exception {
        assertEquals(Receipt.Status.APPLIED, deliver(Message.of("a").withEntity("account", 9)));
        assertEquals(Receipt.Status.APPLIED, deliver(Message.of("b").withEntity("account", 10)));
        for (int i = 0; i < 2; i++) {
            assertEquals(Receipt.Status.STALE, deliver(Message.of("c").withEntity("account", 10)));
        }
        assertEquals(2, count("$_effects"));
    }

    @Test
    void handlerThatCommitsAndFailsIsUncertainUntilReadmitted() throws Exception {
        Message ordered = MESSAGE.withEntity("account", 1);
        assertEquals(Outcome.UNKNOWN, Checks.failsWith("HANDLER_FAILED", () -> deliver(ordered, c -> {
            c.commit();
            throw new IOException();
        })).outcome());
        Checks.failsWith("UNCERTAIN", () -> deliver(ordered));
        commit("UPDATE $_messages SET state = 'dead'");
        Checks.failsWith("DEAD", () -> deliver(ordered));
        commit("UPDATE $_messages SET state = 'released'");
        Checks.failsWith("CONFLICT", () -> deliver(ordered.withBody("other")));
        assertEquals(Receipt.Status.APPLIED, deliver(ordered));
    }

    @Test
    void handlerThatLosesTheTransactionDoesNotSucceed() {
        Checks.failsWith("HANDLER_FAILED", () -> inbox.onceWithoutSavepoint(tx, MESSAGE, Connection::rollback));
        if (dialect == Dialect.POSTGRES) { // There, the driver's commit would silently roll back.
            Checks.failsWith("HANDLER_FAILED", () -> inbox.onceWithoutSavepoint(tx, MESSAGE,
                    c -> assertThrows(SQLException.class, () -> execute(c, "SELECT 1 / 0"))));
        }
    }

    @Test
    void nestedConflictDoesNotDeadLetterTheOuterMessage() throws Exception {
        deliver(MESSAGE);
        Executable outer = () -> deliver(Message.of("outer"), c -> inbox.once(c, MESSAGE.withBody("6"), this::effect));
        assertEquals(Action.RETRY, Checks.failsWith("HANDLER_FAILED", outer).action());
    }

    @Test
    void unstorableResultRollsBack() throws Exception {
        Serializer<Object> json = Serializer.json();
        Checks.failsWith("RESULT_NOT_JSON", () -> inbox.once(tx, MESSAGE, json, c -> new Object()));
        Checks.failsWith("RESULT_TOO_LARGE", () -> inbox.once(tx, MESSAGE, json, c -> "x".repeat(1 << 20)));
        assertEquals(Receipt.Status.APPLIED, deliver(MESSAGE));
    }

    @Test
    void claimTimesOutWhileAnotherTransactionHoldsTheMessage() throws Exception {
        SqlInbox impatient = inbox.withClaimTimeout(Duration.ofMillis(1));
        impatient.check(source);
        inbox.once(tx, MESSAGE, this::effect);
        try (Connection other = begin()) {
            Checks.failsWith("IN_PROGRESS", () -> impatient.once(other, MESSAGE, this::effect));
        }
    }

    @Test
    void cleanupKeepsWhatAReplayNeeds() throws Exception {
        deliver(MESSAGE);
        SqlInbox brief = inbox.withRetention(Duration.ofMillis(1));
        for (int i = 0; i < 502; i++) {
            brief.onceWithoutSavepoint(tx, Message.of("m" + i), c -> { });
        }
        brief.once(tx, Message.of("newer").withEntity("account", 2), this::effect);
        commit("UPDATE $_messages SET expires_at = 1 WHERE fingerprint <> " + fingerprintLiteral());
        Message older = Message.of("older").withEntity("account", 1);
        inbox.pinEntity(source, older);
        assertEquals(503, inbox.cleanup(source));
        assertEquals(Receipt.Status.STALE, deliver(older));
        assertTrue(inbox.canReplay(source, MESSAGE, Duration.ofDays(15)));
        assertTrue(inbox.canReplay(source, Message.of("m1"), Duration.ofDays(13)));
        assertFalse(inbox.canReplay(source, Message.of("m1"), Duration.ofDays(15)));
        commit("UPDATE $_messages SET state = 'pending', expires_at = 1");
        assertEquals(0, inbox.cleanup(source));
    }

    @Test
    void storedKeysAndEntitiesFollowARaisedRetention() throws Exception {
        deliver(MESSAGE.withEntity("account", 1));
        inbox.withRetention(Duration.ofDays(35)).cleanup(source);
        SqlInbox job = SqlInbox.of(dialect, "debits").withTablePrefix(prefix); // It knows no retention.
        List<Long> deleted = new ArrayList<>();
        for (int days : List.of(34, 2, 33, 2)) {
            long millis = Duration.ofDays(days).toMillis();
            commit("UPDATE $_messages SET expires_at = expires_at - " + millis);
            commit("UPDATE $_entities SET expires_at = expires_at - " + millis);
            deleted.add(job.cleanup(source));
        }
        assertEquals(List.of(0L, 1L, 0L, 1L), deleted);
    }

    @Test
    void discardedMessageStaysRejectedAndItsCorrectionIsApplied() throws Exception {
        deliver(MESSAGE, c -> { });
        commit("UPDATE $_messages SET state = 'discarded'");
        Checks.failsWith("DEAD", () -> deliver(MESSAGE));
        Message corrected = MESSAGE.withBody("USD 6");
        deliver(corrected);
        assertEquals(Receipt.Status.DUPLICATE, deliver(corrected));
        Checks.failsWith("CONFLICT", () -> deliver(MESSAGE));
        assertEquals(1, count("$_effects"));
    }

    @Test
    void keysThatOtherMessagesWouldShareAreInvalidButCanBeImported() {
        for (String key : List.of("null", "null/null", "order/" + (double) 1234567890123456789L)) {
            Checks.failsWith("INVALID_ARGUMENT", () -> Message.of(key));
            Checks.failsWith("INVALID_ARGUMENT", () -> MESSAGE.withEntity(key, 1));
            assertEquals(1, inbox.importKeys(source, List.of(key)).imported());
        }
        assertEquals("user/null", Message.of("user/null").key());
    }

    @Test
    void conflictOfGroupReplicationIsTransient() {
        assertTrue(Dialect.MYSQL.isTransient(new SQLException("Plugin instructed a rollback", "40000", 3101)));
    }

    @Test
    void failuresAreCountedUntilTheyAreForgotten() {
        assertEquals(1, inbox.countFailure(source, MESSAGE, "first"));
        assertEquals(2, inbox.countFailure(source, MESSAGE, "\0é".repeat(5000)));
        inbox.forgetFailures(source, MESSAGE);
        assertEquals(1, inbox.countFailure(source, MESSAGE, ""));
    }

    private String fingerprintLiteral() {
        return (dialect == Dialect.POSTGRES ? "'\\x" : "X'") + HexFormat.of().formatHex(MESSAGE.fingerprint()) + "'";
    }

    @Test
    void createSchemaDoesNotWaitForRunningHandlers() throws Exception {
        inbox.once(tx, MESSAGE, c -> inbox.createSchema(source));
        assertEquals(Receipt.Status.DUPLICATE, deliver(MESSAGE));
    }

    @Test
    void misconfigurationIsRejected() throws Exception {
        Dialect wrong = dialect == Dialect.MYSQL ? Dialect.SQLITE : Dialect.MYSQL;
        Checks.failsWith("INVALID_OPTION", () -> SqlInbox.of(wrong, "c").withTablePrefix(prefix).check(source));
        Checks.failsWith("INVALID_OPTION", () -> inbox.withTablePrefix("missing").check(source));
        commit("DELETE FROM $_schema");
        Checks.failsWith("INVALID_OPTION", () -> deliver(MESSAGE));
        inbox.createSchema(source);
        inbox.check(source);
        commit("UPDATE $_schema SET version = 2");
        assertTrue(Checks.failsWith("INVALID_OPTION", () -> inbox.check(source)).getMessage().contains("version 2"));
        commit("DROP TABLE $_failures");
        commit("CREATE TABLE $_failures (id INTEGER, expires_at BIGINT)");
        assertTrue(Checks.failsWith("INVALID_OPTION", () -> inbox.check(source)).getMessage().contains("primary key"));
        tx.setAutoCommit(true);
        Checks.failsWith("INVALID_ARGUMENT", () -> inbox.onceWithoutSavepoint(tx, MESSAGE, this::effect));
    }
}
