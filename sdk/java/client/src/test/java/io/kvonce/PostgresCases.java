package io.kvonce;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** Only the conformance suite runs these tests, because they need PostgreSQL. */
class PostgresCases extends ServerCases {
    /** The trigger fails the commit of the relay's write, as the loss of a primary would. */
    @Test
    void relayPublishesOnlyAfterItsReadHasCommittedAWrite() throws Exception {
        SqlOutbox outbox = SqlOutbox.of(dialect, "events").withTablePrefix(prefix);
        outbox.createSchema(source);
        outbox.add(tx, Event.of("a", "orders", ""));
        commit("""
                CREATE SEQUENCE $_commits;
                CREATE FUNCTION $_fail() RETURNS trigger LANGUAGE plpgsql AS
                  'BEGIN IF nextval(''$_commits'') = 1 THEN RAISE serialization_failure; END IF; RETURN NULL; END';
                CREATE CONSTRAINT TRIGGER barrier AFTER DELETE ON $_relays INITIALLY DEFERRED
                  FOR EACH ROW EXECUTE FUNCTION $_fail()""");
        CompletableFuture<Long> committed = new CompletableFuture<>();
        threads.execute(() -> outbox.relay(source, RelayOptions.defaults(),
                event -> committed.complete(count("$_commits WHERE last_value > 1"))));
        assertEquals(1, committed.get());
    }

    @Test
    void changesUnderAStricterIsolationLevelSurviveTheRejection() throws SQLException {
        tx.setTransactionIsolation(Connection.TRANSACTION_SERIALIZABLE);
        changesOfAnOpenTransactionAreLeftToItsOwner();
    }

    /** With auto-commit off, a pool's initial statement leaves a transaction open. */
    @Test
    void initialStatementsOfAPoolAreAcceptedAndKept() throws SQLException {
        SqlOutbox outbox = SqlOutbox.of(dialect, "events").withTablePrefix(prefix);
        outbox.createSchema(source);
        tx.setTransactionIsolation(Connection.TRANSACTION_REPEATABLE_READ);
        execute(tx, "SELECT set_config('application_name', '$', false)");
        outbox.check(sharing(tx));
        assertEquals(prefix, new Jdbc(tx, 0).row("SHOW application_name", row -> row.getString(1)));
    }
}
