package io.kvonce.spring;

import io.kvonce.Dialect;
import io.kvonce.KvonceException;
import io.kvonce.SqlOutbox;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.Function;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The outbox in one database. It may be down, a read replica, or a tenant whose tables come later. */
final class OutboxTarget {
    private static final Logger LOG = LoggerFactory.getLogger(Outbox.class);
    private static final int MAX_RETRY_SECONDS = 30;

    final DataSource source;
    private final String label;
    private final Function<Dialect, SqlOutbox> factory;
    private final boolean createSchema;
    private final @Nullable String schema;
    private final AtomicBoolean warned = new AtomicBoolean();
    private final Semaphore firstUse = new Semaphore(0);
    private volatile @Nullable SqlOutbox outbox;
    private volatile @Nullable Location location;
    private volatile boolean used;
    private volatile boolean ready;

    OutboxTarget(DataSource source, String label, Function<Dialect, SqlOutbox> factory, boolean createSchema,
            @Nullable String schema) {
        this.source = source;
        this.label = label;
        this.factory = factory;
        this.createSchema = createSchema;
        this.schema = schema;
    }

    /** Returns the outbox for a caller that holds a connection and could wait forever for a second one. */
    SqlOutbox join(Connection connection) {
        try {
            SqlOutbox joined = open(Dialect.of(connection));
            checkLocation(connection);
            if (!used) {
                used = true;
                firstUse.release();
            }
            return joined;
        } catch (SQLException e) {
            throw Dialect.POSTGRES.translate(e);
        }
    }

    /** Another URL only causes a warning, because some drivers change it in a failover. */
    private void checkLocation(Connection connection) throws SQLException {
        Location relayed = location;
        Location actual = Location.of(connection, schema);
        if (relayed != null && !relayed.catalog().equals(actual.catalog())) {
            throw CallerTransaction.misuse("Outbox.add was called on the database " + actual + ", but its relay reads "
                    + relayed + "; " + Location.REMEDY);
        } else if (relayed != null && !relayed.equals(actual) && !warned.getAndSet(true)) {
            LOG.warn("An event was added through another JDBC URL than the relay's. If that is another server, no "
                    + "relay publishes its events; {}", Location.REMEDY);
        }
    }

    private SqlOutbox open(Dialect dialect) {
        SqlOutbox opened = outbox;
        if (opened == null) {
            opened = factory.apply(dialect);
            if (createSchema) {
                opened.createSchema(source);
            }
            outbox = opened;
        }
        return opened;
    }

    /**
     * Calls the relay whenever the tables are usable, until it returns or the thread is interrupted.
     * The future receives the first check's result: a mistake in the configuration, or null.
     */
    void run(Consumer<SqlOutbox> relay, CompletableFuture<@Nullable KvonceException> firstCheck) {
        String reported = "";
        for (int delay = 1; !Thread.currentThread().isInterrupted(); delay = Math.min(2 * delay, MAX_RETRY_SECONDS)) {
            try {
                SqlOutbox checked = check();
                ready = true;
                reported = "";
                firstCheck.complete(null);
                relay.accept(checked);
                return;
            } catch (SQLException | RuntimeException e) {
                KvonceException mistake = e instanceof KvonceException known && !known.code().equals("UNAVAILABLE")
                        ? Remedies.addTo(known) : null;
                String kind = mistake == null ? "UNAVAILABLE" : mistake.code();
                if (!kind.equals(reported) && !Thread.currentThread().isInterrupted()) {
                    LOG.warn("The outbox is waiting for {}: {}", label, (mistake == null ? e : mistake).getMessage());
                }
                ready = false;
                reported = kind;
                firstCheck.complete(mistake);
            }
            try {
                firstUse.tryAcquire(delay, TimeUnit.SECONDS);
            } catch (InterruptedException e) {
                return;
            }
        }
    }

    private SqlOutbox check() throws SQLException {
        Dialect dialect;
        try (Connection connection = source.getConnection()) {
            dialect = Dialect.of(connection);
            location = Location.of(connection, schema);
            // After a failed write, the client discards the connection, which the pool logs each time.
            if (!used && isReplica(dialect, connection)) {
                throw new SQLException("it is read-only, which is normal for a replica");
            }
        }
        SqlOutbox opened = open(dialect);
        opened.check(source);
        return opened;
    }

    private static boolean isReplica(Dialect dialect, Connection connection) throws SQLException {
        String query = switch (dialect) {
            case POSTGRES -> "SHOW transaction_read_only";
            case MYSQL -> "SELECT @@read_only";
            case SQLITE -> "PRAGMA query_only";
        };
        try (Statement statement = connection.createStatement(); ResultSet row = statement.executeQuery(query)) {
            return connection.isReadOnly() || row.next() && !row.getString(1).matches("(?i)0|off");
        }
    }

    /** Returns nothing during an outage, which the relay reports. */
    Optional<SqlOutbox.Status> status() {
        try {
            return Optional.ofNullable(ready ? outbox : null).map(opened -> opened.status(source));
        } catch (RuntimeException e) {
            return Optional.empty();
        }
    }
}
