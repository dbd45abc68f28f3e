package io.kvonce.spring;

import io.kvonce.KvonceException;
import io.kvonce.Message;
import io.kvonce.Receipt;
import java.sql.Connection;

/**
 * Runs work once, in the caller's database transaction. It serves listeners that {@link Once}
 * rejects, and leaves retries, dead letters and acknowledgments to the application. The starter
 * provides a bean of this type.
 */
public final class Inbox {
    private final InboxTables tables;
    private final boolean enabled;

    /** A message's changes to the database. */
    @FunctionalInterface
    public interface Work<E extends Throwable> {
        /** Makes the changes in the current transaction. */
        void run() throws E;
    }

    Inbox(InboxTables tables, boolean enabled) {
        this.tables = tables;
        this.enabled = enabled;
    }

    /**
     * Runs the work unless the consumer has recorded the message's key. Acknowledge the message only
     * after the transaction has committed, even if the work did not run.
     *
     * @throws E what the work throws. The transaction is then marked rollback-only.
     * @throws KvonceException with {@code CONFLICT}, {@code DEAD} or {@code UNCERTAIN} if the message's
     *     record prevents it from running. Only these codes leave the transaction able to commit.
     */
    public <E extends Throwable> Receipt.Status once(String consumer, Message message, Work<E> work) throws E {
        CallerTransaction transaction = CallerTransaction.require("Inbox.once");
        try {
            if (!enabled) {
                work.run();
                return Receipt.Status.APPLIED;
            }
            Connection connection = transaction.connection();
            return tables.join(transaction.database.target(), connection, consumer).inbox()
                    .onceWithoutSavepoint(connection, message, same -> {
                        work.run();
                        transaction.flushChanges(); // A failure then belongs to this message of a batch.
                    }).status();
        } catch (Throwable e) {
            if (!(e instanceof KvonceException call && Letter.RECORD_STATES.contains(call.code()))) {
                transaction.markRollbackOnly();
            }
            throw e;
        }
    }
}
