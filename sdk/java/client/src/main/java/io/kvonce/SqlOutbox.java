package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/**
 * Publishes an event if, and only if, a database transaction commits: at least once, and in order
 * per order key. An outbox is immutable and holds no connection, so threads can share it.
 */
public final class SqlOutbox {
    private static final int MAX_EVENT_BYTES = 1 << 20;

    final Statements sql;
    final String name;
    final String destination; // empty unless declared
    private final Schema tables;
    private final int maxEventBytes;

    /** Sends events. Several threads call it at once, and it must end when it is interrupted. */
    @FunctionalInterface
    public interface Publisher {
        /**
         * Returns only after the destination has confirmed that it stored or applied the event.
         *
         * @throws GiveUp to park the event in the outbox {@code NAME/parked}, so that its order key
         *     continues without it; see {@link OutboxAttempt}. After any other exception, it is retried.
         */
        void publish(Event event) throws Exception;
    }

    /**
     * The events that wait to be published.
     *
     * @param failing how many of them wait for a retry
     * @param oldestAge by the database's clock, or zero without events
     */
    public record Status(long events, long failing, Duration oldestAge) {}

    private SqlOutbox(Dialect dialect, String prefix, @Nullable String schema, String name, int maxEventBytes,
            String destination) {
        this.sql = new Statements("outbox", dialect, prefix, schema, "statements", "relay");
        this.tables = new Schema(sql, List.of("events", "relays"), null);
        this.name = name;
        this.destination = destination;
        this.maxEventBytes = maxEventBytes;
    }

    /**
     * Returns a named outbox. Name it after the service and the destination, such as "orders-to-kafka",
     * because a relay publishes every event that was added under its name.
     */
    public static SqlOutbox of(Dialect dialect, String name) {
        Event.checkText("the outbox's name", name, Event.MAX_NAME_BYTES);
        return new SqlOutbox(dialect, "kvonce_outbox", null, name, 256_000, "");
    }

    /** Returns a copy with a prefix other than {@code kvonce_outbox}, and other than the inbox's. */
    public SqlOutbox withTablePrefix(String prefix) {
        return new SqlOutbox(sql.dialect, prefix, sql.schemaName, name, maxEventBytes, destination);
    }

    /**
     * Returns a copy whose tables are in this PostgreSQL schema or MySQL database, so that one relay
     * serves all tenants. With null, the default, each connection chooses.
     */
    public SqlOutbox withSchema(@Nullable String schema) {
        return new SqlOutbox(sql.dialect, sql.prefix, schema, name, maxEventBytes, destination);
    }

    /**
     * Returns a copy that limits the sum of an event's fields to this instead of 256,000 bytes. Stay
     * below the destination's limit, because an event that it rejects blocks its order key.
     */
    public SqlOutbox withMaxEventBytes(int limit) {
        if (limit < 1 || limit > MAX_EVENT_BYTES) {
            throw KvonceException.invalid("maxEventBytes must be between 1 and " + MAX_EVENT_BYTES);
        }
        return new SqlOutbox(sql.dialect, sql.prefix, sql.schemaName, name, limit, destination);
    }

    /**
     * Returns a copy that declares where its relay publishes, such as "exchange orders", in up to 200
     * bytes. A relay warns if the active one has declared another destination, which means that two
     * services use the same outbox name. The text is stored and logged, so leave out passwords.
     */
    public SqlOutbox withDestination(String value) {
        if (!value.isEmpty()) {
            Event.checkText("the destination", value, Relay.MAX_DESTINATION_BYTES);
        }
        return new SqlOutbox(sql.dialect, sql.prefix, sql.schemaName, name, maxEventBytes, value);
    }

    /** Returns the statements that create the tables, for a migration tool. They can be repeated. */
    public String schema() {
        return sql.schema;
    }

    /** Creates the tables unless they exist. Several processes may call it at the same time. */
    public void createSchema(DataSource source) {
        tables.create(source);
    }

    /** Checks the dialect, the tables and the permissions. Otherwise, the first use does so. */
    public void check(DataSource source) {
        tables.check(source);
    }

    /**
     * Stores an event in the connection's open transaction. Roll back after any exception, or the
     * other changes would commit without their event.
     */
    public void add(Connection connection, Event event) {
        Event stored = event.withoutInvalidTraceHeaders();
        stored.validate(maxEventBytes);
        Jdbc jdbc = new Jdbc(connection, 0);
        try {
            jdbc.requireTransaction();
            tables.checkOnce(jdbc);
            jdbc.update(sql.get("add"), text(name), text(stored.key()), text(stored.topic()), text(stored.orderKey()),
                    text(new String(Json.write(stored.headers()), UTF_8)), stored.body());
        } catch (SQLException e) {
            throw sql.dialect.translate(e);
        }
    }

    /** Reads the outbox's state from the database, so it also works if no relay is running. */
    public Status status(DataSource source) {
        return Jdbc.autoCommit(source, sql.dialect, jdbc -> jdbc.row(sql.get("status"),
                row -> new Status(row.getLong(1), row.getLong(2), Duration.ofMillis(Math.max(0, row.getLong(3)))),
                text(name), text(name), text(name)));
    }

    /**
     * Publishes events until this thread is interrupted. It then waits up to 5 seconds for running
     * publishers, and returns with the thread still interrupted. Run it in any number of processes:
     * one is active, and another takes over about 5 seconds after that one dies or freezes.
     *
     * <p>An event that fails is retried until it succeeds or the publisher gives up, and blocks only later
     * events with its order key. The relay waits while the database is unavailable, and throws if a
     * table or permission is missing.
     *
     * @param source a pool, because the relay borrows a connection for each step
     */
    public void relay(DataSource source, RelayOptions options, Publisher publisher) {
        new Relay(this, source, options, Objects.requireNonNull(publisher, "publisher")).run();
    }

    /** On MySQL, text columns hold UTF-8 whatever the connection's character set. */
    @Nullable Object text(@Nullable String value) {
        return value != null && sql.dialect == Dialect.MYSQL ? value.getBytes(UTF_8) : value;
    }

    String text(ResultSet row, int column) throws SQLException {
        return Objects.toString(textOrNull(row, column), "");
    }

    @Nullable String textOrNull(ResultSet row, int column) throws SQLException {
        if (sql.dialect != Dialect.MYSQL) {
            return row.getString(column);
        }
        byte[] bytes = row.getBytes(column);
        return bytes == null ? null : new String(bytes, UTF_8);
    }
}
