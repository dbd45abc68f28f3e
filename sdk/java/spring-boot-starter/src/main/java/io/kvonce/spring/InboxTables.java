package io.kvonce.spring;

import io.kvonce.Dialect;
import io.kvonce.KvonceException;
import io.kvonce.SqlInbox;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicReference;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The application's SQL inboxes: one for each consumer in each database that it has used. */
final class InboxTables {
    private static final Logger LOG = LoggerFactory.getLogger(InboxTables.class);

    private final KvonceProperties.Sql properties;
    private final @Nullable String schema;
    private final Map<DataSource, Target> targets = new ConcurrentHashMap<>();

    /** What is known about one database. */
    private static final class Target {
        final Map<String, Tables> consumers = new ConcurrentHashMap<>();
        final AtomicReference<@Nullable Location> location = new AtomicReference<>();
        volatile boolean created;
        /** Leads to a router's default target, with any wrappers that prepare its connections. */
        volatile @Nullable DataSource wrapped;
    }

    record Tables(Dialect dialect, SqlInbox inbox) {
    }

    InboxTables(KvonceProperties properties) {
        this.properties = properties.sql();
        schema = properties.sql().schema();
    }

    /** Returns the checked tables of the selected tenant, or throws a {@link Failure}. Only the first use connects. */
    Tables open(Database database, String consumer) {
        Target target = target(database.target());
        Tables tables = target.consumers.get(consumer);
        if (tables != null) {
            return tables;
        }
        try {
            tables = prepare(target, database.source, inspect(target, database.source), consumer);
            tables.inbox.check(database.source);
            return remember(target, consumer, tables);
        } catch (KvonceException e) {
            throw e.code().equals(Failure.UNAVAILABLE)
                    ? Failure.ofStore(e)
                    : new Failure(Failure.Kind.HALT, e.code(), Remedies.addTo(e).getMessage(), null);
        }
    }

    /** Warns if a transaction records keys in another database than the one that was checked at startup. */
    void checkLocation(DataSource source, Connection connection) {
        try {
            var location = target(source).location;
            Location known = location.get();
            if (known != null && !known.equals(Location.of(connection, schema)) && location.getAndSet(null) != null) {
                LOG.warn("Keys are recorded in another database than {}, where nothing deletes the expired ones; {}",
                        known, Location.REMEDY);
            }
        } catch (SQLException e) {
            return; // The transaction's next statement reports the error.
        }
    }

    /** Makes the database known to the cleanup. No tenant may be selected. */
    void openDefault(Database database, String consumer) {
        target(database.target()).wrapped = database.source;
        open(database, consumer);
    }

    /** Like {@link #open}, for a caller that holds a connection and could wait forever for a second one. */
    Tables join(DataSource source, Connection connection, String consumer) {
        checkLocation(source, connection);
        Target target = target(source);
        Tables tables = target.consumers.get(consumer);
        try {
            return tables != null ? tables
                    : remember(target, consumer, prepare(target, source, Dialect.of(connection), consumer));
        } catch (SQLException e) {
            throw Dialect.POSTGRES.translate(e);
        }
    }

    /** Creates the tables now if the settings ask for it, so that {@link #join} does not have to. */
    void create(DataSource source) {
        if (properties.createSchema()) {
            prepare(target(source), source, inspect(target(source), source), "any");
        }
    }

    private Dialect inspect(Target target, DataSource source) {
        try (Connection connection = source.getConnection()) {
            target.location.set(Location.of(connection, schema));
            return Dialect.of(connection);
        } catch (SQLException e) {
            throw Failure.waiting("cannot connect to the database", e);
        }
    }

    private Tables prepare(Target target, DataSource source, Dialect dialect, String consumer) {
        SqlInbox inbox = SqlInbox.of(dialect, consumer).withTablePrefix(properties.tablePrefix()).withSchema(schema)
                .withRetention(properties.retention()).withClaimTimeout(properties.claimTimeout());
        if (properties.createSchema() && !target.created) {
            inbox.createSchema(source);
            target.created = true;
        }
        return new Tables(dialect, inbox);
    }

    private Target target(DataSource source) {
        return targets.computeIfAbsent(source, unused -> new Target());
    }

    private Tables remember(Target target, String consumer, Tables tables) {
        target.consumers.put(consumer, tables);
        return tables;
    }

    /** Deletes the expired keys of all consumers. A database that fails is left alone until its next use. */
    void cleanup() {
        targets.forEach((direct, target) -> {
            try {
                DataSource source = Objects.requireNonNullElse(target.wrapped, direct);
                // Each consumer's cleanup also records its retention, so that its keys follow a raise.
                target.consumers.values().forEach(tables -> tables.inbox.cleanup(source));
            } catch (RuntimeException e) {
                target.consumers.clear(); // The application may have closed a tenant's pool.
                LOG.warn("Cannot delete expired keys; retrying after the next message: {}", e.getMessage());
            }
        });
    }
}
