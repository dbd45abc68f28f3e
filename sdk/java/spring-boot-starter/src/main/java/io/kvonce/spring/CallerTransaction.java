package io.kvonce.spring;

import io.kvonce.Action;
import io.kvonce.Dialect;
import io.kvonce.KvonceException;
import io.kvonce.Outcome;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * A database transaction of the application, for the beans that join it. Spring reports a
 * transaction as active even after its commit, so each one is followed from its beginning.
 */
final class CallerTransaction implements TransactionSynchronization {
    private static final TransactionDefinition JOIN =
            new DefaultTransactionDefinition(TransactionDefinition.PROPAGATION_MANDATORY);

    final Database database;
    @Nullable SilentRollback guard;
    private final PlatformTransactionManager manager;
    /** Where the transaction's connection came from, as far as that is known. */
    private Database tenant;
    private final OverdueSends overdue;
    /** The messages whose keys this transaction stores. */
    private final List<OverdueSends.MessageId> messages = new ArrayList<>();
    /** The sends since the first of those messages. */
    private @Nullable Sends sends;
    private boolean failed;
    private boolean committing;
    private boolean finished;

    private CallerTransaction(PlatformTransactionManager manager, Database database, OverdueSends overdue) {
        this.manager = manager;
        this.database = database;
        this.overdue = overdue;
        tenant = database;
    }

    /** Returns the transaction that the caller's changes belong to, or throws if they cannot commit with it. */
    static CallerTransaction require(String call) {
        CallerTransaction current = current();
        if (current != null && !current.finished) {
            return current;
        }
        if (!TransactionSynchronizationManager.isActualTransactionActive()) {
            throw misuse(call + " needs a database transaction; call it from a @Transactional method");
        }
        throw misuse(call + " was called after the database transaction had finished, or in a transaction without "
                + "JDBC, so nothing would commit it; call it before the commit, for example in a "
                + "@TransactionalEventListener(phase = BEFORE_COMMIT)");
    }

    static @Nullable CallerTransaction current() {
        if (TransactionSynchronizationManager.isSynchronizationActive()) {
            for (TransactionSynchronization each : TransactionSynchronizationManager.getSynchronizations()) {
                if (each instanceof CallerTransaction transaction) {
                    return transaction;
                }
            }
        }
        return null;
    }

    static KvonceException misuse(String message) {
        return new KvonceException("INVALID_OPTION", Outcome.NOT_APPLIED, Action.RETRY, message, null);
    }

    Connection connection() {
        ConnectionHolder holder = database.holder();
        if (holder == null) {
            throw misuse("the transaction manager does not share its JDBC connection; give it a JpaDialect that "
                    + "does, such as HibernateJpaDialect");
        }
        return holder.getConnection();
    }

    /** Returns the selected tenant's database, or throws if the transaction's connection leads to another one. */
    DataSource requireOneTenant(String call) {
        DataSource target = database.target();
        if (tenant != database && tenant.target() != target) {
            throw misuse(call + " was called for another tenant than its transaction's; begin a transaction for each "
                    + "tenant, after you select it");
        }
        tenant = new Database(target);
        return target;
    }

    /** Makes the commit wait for the sends that follow, because it is going to store this message's key. */
    void confirmSendsOf(String consumer, String key) {
        OverdueSends.MessageId message = new OverdueSends.MessageId(consumer, key);
        overdue.requireNone(message);
        messages.add(message);
        if (sends == null) {
            sends = new Sends();
            sends.begin();
        }
    }

    /** Makes JPA write its pending changes. */
    void flushChanges() {
        manager.getTransaction(JOIN).flush();
    }

    /** Prevents the commit, even if the caller catches the exception or commits after a checked one. */
    void markRollbackOnly() {
        TransactionStatus status = manager.getTransaction(JOIN);
        status.setRollbackOnly();
        manager.rollback(status);
        failed = true;
        if (committing) { // JPA flushes inside its commit, which no longer looks at the mark.
            try {
                connection().abort(Runnable::run);
            } catch (SQLException e) {
                throw Dialect.POSTGRES.translate(e);
            }
        }
    }

    /** Whether a call to {@link Outbox} or {@link Inbox} has failed. */
    boolean hasFailed() {
        return failed;
    }

    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    @Override
    public void afterCommit() {
        finished = true;
        if (sends != null) {
            sends.releaseCallbacks(); // The application's hooks come next, and may wait for them.
        }
    }

    @Override
    public void afterCompletion(int status) {
        if (sends == null) {
            return;
        }
        if (sends.hasTimedOut()) {
            overdue.add(messages, sends);
        }
        sends.end();
    }

    /** Runs after all hooks, directly before the commit. Spring would not roll back after a TransactionException. */
    private void prepareCommit(TransactionExecution execution) {
        boolean defersWrites = !(manager instanceof DataSourceTransactionManager);
        if (sends != null && defersWrites && !execution.isRollbackOnly()) {
            ((TransactionStatus) execution).flush(); // JPA's callbacks can send.
        }
        // If a BEFORE_COMMIT listener has set the mark, Spring commits and then reports a rollback.
        if (failed && execution.isRollbackOnly()) {
            throw new IllegalStateException(
                    "the transaction is rollback-only, because a call to Outbox or Inbox has failed");
        }
        if (guard != null) {
            guard.check(database.holder());
        }
        if (sends != null) {
            sends.awaitBeforeCommit();
        }
        committing = true;
    }

    /** Follows the transactions of every manager that uses JDBC. */
    static final class Installer implements BeanPostProcessor {
        private final OverdueSends overdue = new OverdueSends();

        @Override
        public Object postProcessAfterInitialization(Object bean, String name) {
            if (bean instanceof ConfigurableTransactionManager configurable
                    && bean instanceof PlatformTransactionManager manager) {
                Database database = Database.of(manager);
                if (database != null) {
                    List<TransactionExecutionListener> all =
                            new ArrayList<>(configurable.getTransactionExecutionListeners());
                    all.add(new Follower(manager, database, overdue));
                    configurable.setTransactionExecutionListeners(all);
                }
            }
            return bean;
        }
    }

    private record Follower(PlatformTransactionManager manager, Database database, OverdueSends overdue)
            implements TransactionExecutionListener {
        @Override
        public void afterBegin(TransactionExecution transaction, @Nullable Throwable failure) {
            if (failure == null && transaction.isNewTransaction()
                    && TransactionSynchronizationManager.isSynchronizationActive()) {
                CallerTransaction begun = new CallerTransaction(manager, database, overdue);
                if (!transaction.isReadOnly()) {
                    begun.guard = SilentRollback.forService(transaction.getTransactionName());
                    begun.tenant = database.atBegin();
                }
                TransactionSynchronizationManager.registerSynchronization(begun);
            }
        }

        @Override
        public void beforeCommit(TransactionExecution execution) {
            CallerTransaction transaction = execution.isNewTransaction() ? current() : null;
            if (transaction != null && transaction.manager == manager) {
                transaction.prepareCommit(execution);
            }
        }
    }
}
