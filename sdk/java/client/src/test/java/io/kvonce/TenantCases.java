package io.kvonce;

import static io.kvonce.Checks.eventually;
import static io.kvonce.Checks.failsWith;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;
import org.junit.jupiter.api.Test;

/** Only the conformance suite runs these tests, because they need PostgreSQL or MariaDB. */
class TenantCases extends Database {
    private String createSchema(String suffix) throws SQLException {
        commit(("CREATE SCHEMA `$_" + suffix + "`").replace('`', dialect == Dialect.MYSQL ? '`' : '"'));
        return prefix + "_" + suffix;
    }

    private SqlOutbox outbox() {
        return SqlOutbox.of(dialect, "événements").withTablePrefix(prefix);
    }

    private SqlOutbox withOneEvent(SqlOutbox outbox) throws SQLException {
        outbox.createSchema(source);
        outbox.add(tx, Event.of("a", "orders", ""));
        tx.commit();
        return outbox;
    }

    private void drain(SqlOutbox outbox) throws Exception {
        threads.execute(() -> outbox.relay(source, RelayOptions.defaults(), event -> { }));
        eventually(() -> outbox.status(source).events() == 0);
    }

    @Test
    void outboxWithSchemaServesAllTenants() throws Exception {
        execute(tx, (dialect == Dialect.MYSQL ? "USE " : "SET search_path = ") + createSchema("tenant"));
        SqlOutbox shared = outbox().withSchema(createSchema("Shared-kvonce_outbox"));
        withOneEvent(shared.withTablePrefix(prefix).withMaxEventBytes(1000));
        assertEquals(1, shared.status(source).events());
        String text = failsWith("INVALID_OPTION", () -> outbox().check(source)).getMessage();
        assertTrue(text.contains("withSchema"), text);
        drain(shared);
    }

    @Test
    void relayWarnsOfUnrelayedEventsInOtherSchemas() throws Exception {
        for (String suffix : List.of("broken", "forgotten", "locked")) {
            withOneEvent(outbox().withSchema(createSchema(suffix)));
            commit("UPDATE $_" + suffix + ".$_events SET created_at = created_at - 60000");
        }
        SqlOutbox own = withOneEvent(outbox());
        commit("DROP TABLE $_broken.$_relays");
        execute(tx, "LOCK TABLE $_locked.$_events" + (dialect == Dialect.MYSQL ? " WRITE" : ""));
        List<String> warnings = new CopyOnWriteArrayList<>();
        Logger log = Logger.getLogger("io.kvonce");
        log.setFilter(line -> line.getMessage().contains("run a relay for each schema")
                && warnings.add(new SimpleFormatter().formatMessage(line)));
        try {
            drain(own);
            eventually(() -> !warnings.isEmpty());
        } finally {
            log.setFilter(null);
        }
        assertTrue(warnings.get(0).matches(".*: `?" + prefix + "_forgotten`?"), warnings.get(0));
    }

    @Test
    void missingTablesAreFoundInAnotherSchema() throws SQLException {
        String app = createSchema("app");
        SqlInbox inbox = SqlInbox.of(dialect, "debits").withTablePrefix(prefix + "_in");
        String text = failsWith("INVALID_OPTION", () -> inbox.check(source)).getMessage();
        assertTrue(text.contains("create table") && !text.contains("exist in schema"), text);
        List<String> warnings = new CopyOnWriteArrayList<>();
        Logger log = Logger.getLogger("io.kvonce");
        log.setFilter(line -> line.getMessage().contains("exist in schema " + app) && warnings.add(line.getMessage()));
        try {
            inbox.withSchema(app).createSchema(source);
            outbox().withSchema(app).createSchema(source);
            for (KvonceException error : List.of(failsWith("INVALID_OPTION", () -> outbox().check(source)),
                    failsWith("INVALID_OPTION", () -> inbox.once(tx, Message.of("a"), connection -> fail())))) {
                text = error.getMessage();
                assertTrue(text.contains("exist in schema " + app + "; name their schema with withSchema"), text);
                assertFalse(text.contains("create table"), text);
            }
            tx.rollback();
            assertEquals(List.of(), warnings);
            inbox.createSchema(source);
            outbox().createSchema(source);
            assertEquals(2, warnings.size());
        } finally {
            log.setFilter(null);
        }
    }

    @Test
    void inboxWithSchemaDoesNotForgetKeys() throws SQLException {
        SqlInbox own = SqlInbox.of(dialect, "debits").withTablePrefix(prefix);
        SqlInbox shared = own.withSchema(createSchema("shared")).withTablePrefix(prefix);
        own.createSchema(source);
        shared.createSchema(source);
        own.once(tx, Message.of("a"), connection -> { });
        tx.commit();
        String text = failsWith("INVALID_OPTION", () -> shared.check(source)).getMessage();
        assertTrue(text.contains("remove the schema option"), text);
        failsWith("INVALID_OPTION", () -> shared.cleanup(source));
        failsWith("INVALID_OPTION", () -> shared.once(tx, Message.of("a"), connection -> fail()));
        commit("INSERT INTO $_shared.$_messages SELECT * FROM $_messages");
        commit("DELETE FROM $_messages");
        assertEquals(Receipt.Status.DUPLICATE, shared.once(tx, Message.of("a"), connection -> fail()).status());
    }

    @Test
    void inboxWithSchemaIgnoresExpiredKeysAndKeepsNoLocks() throws SQLException {
        SqlInbox own = SqlInbox.of(dialect, "debits").withTablePrefix(prefix);
        SqlInbox shared = own.withSchema(createSchema("shared"));
        own.createSchema(source);
        shared.createSchema(source);
        own.once(tx, Message.of("a"), connection -> { });
        tx.commit();
        commit("UPDATE $_messages SET expires_at = 0");
        assertEquals(Receipt.Status.APPLIED, shared.once(tx, Message.of("b"), connection -> { }).status());
        if (dialect == Dialect.POSTGRES) {
            commit("DO 'BEGIN LOCK TABLE $_messages NOWAIT; END'");
        }
    }

    @Test
    void invalidSchemaIsRejected() {
        for (String schema : List.of("a\"b", "a`b", "", "x".repeat(64))) {
            failsWith("INVALID_ARGUMENT", () -> outbox().withSchema(schema));
        }
        failsWith("INVALID_ARGUMENT", () -> SqlInbox.of(Dialect.SQLITE, "debits").withSchema("main"));
    }
}
