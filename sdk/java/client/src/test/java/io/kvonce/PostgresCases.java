package io.kvonce;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;

/** Only the conformance suite runs these tests, because they need PostgreSQL. */
class PostgresCases extends Database {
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
    void committingTheCallersChangesCausesAWarning() throws Exception {
        SqlOutbox outbox = SqlOutbox.of(dialect, "events").withTablePrefix(prefix);
        List<String> warnings = new ArrayList<>();
        Logger log = Logger.getLogger("io.kvonce");
        log.setFilter(line -> line.getMessage().contains("open transaction") && warnings.add(line.getMessage()));
        try {
            outbox.createSchema(source);
            outbox.check(sourceOf(begin())); // A pool may turn auto-commit off.
            assertEquals(List.of(), warnings);
            outbox.add(tx, Event.of("a", "orders", ""));
            outbox.check(sourceOf(tx));
            assertEquals(1, warnings.size());
        } finally {
            log.setFilter(null);
        }
    }
}
