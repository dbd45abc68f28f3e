package io.kvonce.spring;

import io.kvonce.Dialect;
import io.kvonce.Event;
import io.kvonce.KvonceException;
import io.kvonce.SqlOutbox;
import java.sql.Connection;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;
import java.util.regex.Pattern;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.context.ApplicationContext;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * Publishes an event if, and only if, the caller's database transaction commits: at least once, and
 * in order per order key. The starter provides this bean if {@code kvonce.outbox.name} and
 * {@code kvonce.outbox.broker} are set.
 */
public final class Outbox {
    private static final Logger LOG = LoggerFactory.getLogger(Outbox.class);
    private static final Pattern JPA_PROVIDER =
            Pattern.compile("org\\.hibernate\\.(?!proxy|validator)|org\\.eclipse\\.persistence\\.");

    private final OutboxProperties properties;
    private final boolean enabled;
    private final OutboxRelays relays;
    private final ApplicationContext context;
    private final Function<Event, List<Event>> tracedCopies;
    private final Set<String> warned = ConcurrentHashMap.newKeySet();

    Outbox(OutboxProperties properties, boolean enabled, OutboxRelays relays, ApplicationContext context) {
        this.properties = properties;
        this.enabled = enabled;
        this.relays = relays;
        this.context = context;
        tracedCopies = ClassUtils.isPresent("io.micrometer.tracing.Tracer", context.getClassLoader())
                ? new OutboxTracing(context)::copies : event -> List.of();
    }

    /**
     * Stores an event in the current transaction. If it has an order key, JPA first writes its pending
     * changes, so that their row locks keep the events in order. With {@code kvonce.enabled=false}, the
     * event is also published as an application event, for tests. With Micrometer Tracing, the
     * trace context is added to the headers, unless they have a {@code traceparent} or B3 header.
     *
     * @throws KvonceException if there is no open transaction on the outbox's database, or the event is
     *     invalid or cannot be stored. An open transaction is then marked rollback-only.
     */
    public void add(Event event) {
        CallerTransaction transaction = CallerTransaction.require("Outbox.add");
        try {
            if (TransactionSynchronizationManager.isCurrentTransactionReadOnly()) {
                throw CallerTransaction.misuse("Outbox.add was called in a read-only transaction; remove readOnly");
            }
            OutboxTarget target = relays.targetOf(transaction.database);
            if (event.orderKey() != null) {
                lockChangedRows(transaction);
            }
            store(target, transaction.connection(), event);
        } catch (RuntimeException | Error e) {
            transaction.markRollbackOnly();
            throw e;
        }
        if (!enabled) {
            context.publishEvent(event);
        }
    }

    /** A flush inside a callback would run the callback again. JPA has no call that reports one. */
    private void lockChangedRows(CallerTransaction transaction) {
        if (StackWalker.getInstance().walk(frames ->
                frames.noneMatch(frame -> JPA_PROVIDER.matcher(frame.getClassName()).lookingAt()))) {
            transaction.flushChanges();
        } else {
            warnOnce("An event with an order key was added in a JPA callback, which can run before the entity's "
                    + "UPDATE; to keep the order, add it in the service, or load the entity with PESSIMISTIC_WRITE");
        }
    }

    private void store(OutboxTarget target, Connection connection, Event event) {
        try {
            storeWithTrace(target.join(connection), connection, event);
        } catch (KvonceException e) {
            if (enabled || !Remedies.isUnsupportedDatabase(e)) {
                throw Remedies.addTo(e);
            }
            validate(connection, event);
            warnOnce("The outbox does not support this database, so with kvonce.enabled=false it stores no events");
        }
    }

    /** An event is validated before any statement runs, so a rejected copy leaves the transaction intact. */
    private void storeWithTrace(SqlOutbox outbox, Connection connection, Event event) {
        for (Event traced : tracedCopies.apply(event)) {
            try {
                properties.check(traced);
                outbox.add(connection, traced);
                return;
            } catch (KvonceException e) {
                if (!e.code().equals("INVALID_ARGUMENT")) {
                    throw e;
                }
            }
        }
        properties.check(event);
        outbox.add(connection, event);
    }

    /** Rejects in a test what production would reject. The client checks the event before the database. */
    private void validate(Connection unsupported, Event event) {
        try {
            storeWithTrace(relays.outbox(Dialect.POSTGRES), unsupported, event);
        } catch (KvonceException e) {
            if (!Remedies.isUnsupportedDatabase(e)) {
                throw Remedies.addTo(e);
            }
        }
    }

    private void warnOnce(String message) {
        if (warned.add(message)) {
            LOG.warn(message);
        }
    }
}
