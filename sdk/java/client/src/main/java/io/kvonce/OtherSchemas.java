package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import javax.sql.DataSource;

/** Warns of events that were added to another schema's tables, where no relay runs. */
final class OtherSchemas {
    private static final long BUDGET_MILLIS = 250; // how long one status check may start queries
    // Each schema adds this much to the interval between the starts of two searches, which limits
    // their cost if each of many schemas has a relay.
    private static final long PASS_MILLIS_PER_SCHEMA = 1000;
    private static final int MAX_NAMED = 10;

    private final Deque<String> pending = new ArrayDeque<>(); // what remains of the current pass
    private long nextPassAt = Long.MIN_VALUE;

    /** Continues the search. It ignores errors, because those tables are not the relay's own. */
    void warnOfUnrelayed(SqlOutbox outbox, DataSource source) {
        if (outbox.sql.dialect == Dialect.SQLITE) {
            return;
        }
        try {
            List<String> found = Jdbc.transact(source, outbox.sql.dialect, jdbc -> search(jdbc, outbox));
            if (!found.isEmpty()) {
                System.getLogger("io.kvonce").log(Level.WARNING, "other schemas have events that no relay publishes; "
                        + "use withSchema to run a relay for each schema, or to add all events to one schema "
                        + "(outbox {0}): {1}", outbox.name, String.join(", ", found));
            }
        } catch (KvonceException e) {
            // The next read reports an outage.
        }
    }

    private List<String> search(Jdbc jdbc, SqlOutbox outbox) throws SQLException {
        if (pending.isEmpty() && Durations.now() >= nextPassAt) {
            pending.addAll(outbox.sql.otherSchemas(jdbc));
            nextPassAt = Durations.now() + pending.size() * PASS_MILLIS_PER_SCHEMA;
        }
        List<String> found = new ArrayList<>();
        long deadline = Durations.now() + BUDGET_MILLIS;
        while (!pending.isEmpty() && found.size() < MAX_NAMED && Durations.now() < deadline) {
            String schema = pending.remove();
            if (hasUnrelayed(jdbc, outbox, schema)) {
                found.add(schema);
            }
        }
        return found;
    }

    private static boolean hasUnrelayed(Jdbc jdbc, SqlOutbox outbox, String schema) throws SQLException {
        try {
            if (outbox.sql.has("limit_time")) {
                jdbc.execute(outbox.sql.get("limit_time"));
            }
            // With a timeout, MariaDB's driver would override the statement's own limit.
            return new Jdbc(jdbc.connection(), 0)
                    .number(outbox.sql.inSchema("has_unrelayed", schema, outbox.name.getBytes(UTF_8))) > 0;
        } catch (SQLException e) {
            return false;
        } finally {
            jdbc.connection().rollback();
        }
    }
}
