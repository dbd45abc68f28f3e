package io.kvonce.spring;

import io.kvonce.Dialect;
import io.kvonce.KvonceException;
import io.kvonce.Message;
import io.kvonce.Receipt;
import java.sql.Connection;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Runs work once, in the caller's database transaction. It serves listeners that {@link Once}
 * rejects, and leaves retries, dead letters and acknowledgments to the application. The starter
 * provides a bean of this type.
 */
public final class Inbox {
    private static final Logger LOG = LoggerFactory.getLogger(Inbox.class);
    private static final Set<String> WAITING = Set.of("IN_PROGRESS", "INVALID_OPTION", "NOT_ALLOWED");

    private final InboxTables tables;
    private final boolean enabled;
    private final ListenerCheck listenerCheck;
    private final Set<String> warned = ConcurrentHashMap.newKeySet();

    /** A message's changes to the database. */
    @FunctionalInterface
    public interface Work<E extends Throwable> {
        /** Makes the changes in the current transaction. */
        void run() throws E;
    }

    /** Inspects the listener that runs on this thread. The brokers' libraries are optional. */
    interface ListenerCheck {
        void run();
    }

    Inbox(InboxTables tables, boolean enabled, ListenerCheck listenerCheck) {
        this.tables = tables;
        this.enabled = enabled;
        this.listenerCheck = listenerCheck;
    }

    /** Like {@link #once(String, Message, Work)}, for a message with a key and its bytes as received. */
    public <E extends Throwable> Receipt.Status once(String consumer, String key, byte[] body, Work<E> work) throws E {
        return once(consumer, Message.of(key).withBody(body), work);
    }

    /**
     * Runs the work unless the consumer has recorded the message's key. Acknowledge the message only
     * after the transaction has committed, even if the work did not run. From this call on, the commit
     * waits until the brokers have confirmed the thread's sends, and throws if one fails.
     *
     * @throws E what the work throws, except that a {@code KvonceException} or {@code Declined} becomes
     *     the cause of {@code HANDLER_FAILED}. The transaction is then marked rollback-only.
     * @throws KvonceException with {@code CONFLICT}, {@code DEAD} or {@code UNCERTAIN} if the message's
     *     record prevents it from running. Only these codes leave the transaction able to commit.
     */
    public <E extends Throwable> Receipt.Status once(String consumer, Message message, Work<E> work) throws E {
        CallerTransaction transaction = CallerTransaction.require("Inbox.once");
        try {
            check(consumer);
            if (enabled) {
                return record(transaction, consumer, message, work);
            }
            work.run();
            transaction.flushChanges();
            return Receipt.Status.APPLIED;
        } catch (Throwable e) {
            if (!(enabled && e instanceof KvonceException call && Letter.RECORD_STATES.contains(call.code()))) {
                transaction.markRollbackOnly();
            }
            throw e;
        }
    }

    /**
     * Returns whether a failure is not the message's fault, so that the caller should retry without
     * limit. That includes network errors, timeouts, lock conflicts, {@link RetryLater}, and a
     * misconfigured inbox, which would otherwise send every message to the dead letters.
     */
    public static boolean isOutage(Throwable error) {
        Failure.Kind kind = Failure.ofHandler(error).kind;
        return kind == Failure.Kind.WAIT || kind == Failure.Kind.SUSPECT
                || Stream.of(Dialect.values()).anyMatch(dialect -> DatabaseOutage.caused(error, dialect))
                || Failure.causes(error).anyMatch(
                        cause -> cause instanceof KvonceException call && WAITING.contains(call.code()));
    }

    private void check(String consumer) {
        if (consumer.isBlank()) {
            throw CallerTransaction.misuse("Inbox.once needs a consumer; pass a fixed name");
        }
        if (TransactionSynchronizationManager.isCurrentTransactionReadOnly()) {
            throw CallerTransaction.misuse("Inbox.once must store the key in its transaction; remove readOnly");
        }
        listenerCheck.run();
    }

    private <E extends Throwable> Receipt.Status record(CallerTransaction transaction, String consumer,
            Message message, Work<E> work) throws E {
        DataSource target = transaction.requireOneTenant("Inbox.once");
        if (transaction.database.lacksTenant() && warned.add(consumer)) {
            LOG.warn("Inbox.once was called for consumer {} while a routing data source uses its default target; "
                    + "if that router selects tenants, select one before the transaction begins", consumer);
        }
        SilentRollback.prevent();
        transaction.confirmSendsOf(consumer, message.key());
        Connection connection = transaction.connection();
        try {
            return tables.join(target, connection, consumer).inbox().onceWithoutSavepoint(connection, message, same -> {
                work.run();
                transaction.flushChanges(); // A failure then belongs to this message of a batch.
            }).status();
        } catch (KvonceException e) {
            throw e.code().equals("INVALID_OPTION") ? Remedies.addTo(e) : e;
        }
    }
}
