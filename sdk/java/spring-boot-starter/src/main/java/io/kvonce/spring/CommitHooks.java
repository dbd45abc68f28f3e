package io.kvonce.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collection;
import java.util.List;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.context.ApplicationEvent;
import org.springframework.context.ApplicationListener;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalApplicationListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * Commits a listener's transaction together with the application's hooks. A follow-up is a hook
 * that runs after the commit: a retry cannot repeat it, because the message is then a duplicate.
 * A transaction with follow-ups therefore stores a {@link FollowUpMark}.
 */
final class CommitHooks implements TransactionSynchronization {
    private static final Pattern BROKER_PACKAGE =
            Pattern.compile("org\\.springframework\\.(?:amqp\\.)?(kafka|rabbit|jms)\\.");
    private static final Pattern FRAMEWORK_PACKAGE = Pattern.compile("org\\.(springframework|mybatis|hibernate)\\.");

    private final Delivery delivery;
    private final TransactionStatus transaction;
    private final Connection connection;
    private final FollowUpMark mark;
    private boolean committed;

    CommitHooks(Delivery delivery, TransactionStatus transaction, Connection connection, FollowUpMark mark) {
        this.delivery = delivery;
        this.transaction = transaction;
        this.connection = connection;
        this.mark = mark;
    }

    void commit(PlatformTransactionManager manager) {
        if (exist()) {
            // If a hook swallows an error of the database, the commit can roll back and still report success.
            execute("SAVEPOINT kvonce_hooks");
            TransactionSynchronizationManager.registerSynchronization(this);
        }
        delivery.followUpError = null; // An earlier one belongs to a service's own transaction.
        try {
            manager.commit(transaction);
        } catch (RuntimeException | Error e) {
            if (committed) {
                throw Failure.ofFollowUp(e);
            }
            throw e;
        }
    }

    /**
     * Call it after the commit. After a failure, the mark remains until the broker has stored the
     * dead letter.
     */
    void finishFollowUps() {
        if (delivery.followUpError != null) {
            throw Failure.ofFollowUp(delivery.followUpError);
        }
        if (delivery.mark == null) {
            return;
        }
        try {
            delivery.sends.awaitAll();
        } catch (RuntimeException e) {
            throw Failure.ofFollowUp(e);
        }
        mark.erase(delivery.listener);
    }

    /** Like {@link FollowUpErrors}, and also for the event listeners of a transaction that a follow-up begins. */
    static void watch(Collection<ApplicationListener<?>> listeners) {
        for (ApplicationListener<?> each : listeners) {
            if (each instanceof TransactionalApplicationListener<?> listener
                    && listener.getTransactionPhase() == TransactionPhase.AFTER_COMMIT) {
                listener.addCallback(new TransactionalApplicationListener.SynchronizationCallback() {
                    @Override
                    public void postProcessEvent(ApplicationEvent event, @Nullable Throwable error) {
                        Delivery delivery = Delivery.CURRENT.get();
                        if (delivery != null && error != null) {
                            delivery.followUpError = error;
                        }
                    }
                });
            }
        }
    }

    @Override
    public void beforeCommit(boolean readOnly) {
        delivery.requireCommittable(transaction); // Spring has checked that only before the hooks.
        transaction.flush();
        execute("RELEASE SAVEPOINT kvonce_hooks");
        // This hook is the last, so the list includes those that BEFORE_COMMIT listeners have added.
        if (hooks().stream().anyMatch(CommitHooks::isFollowUp)) {
            mark.store(connection);
            delivery.mark = mark;
            TransactionSynchronizationManager.registerSynchronization(new FollowUpErrors(delivery));
        }
    }

    @Override
    public void afterCompletion(int status) {
        committed = status == STATUS_COMMITTED;
    }

    static boolean exist() {
        return !hooks().isEmpty();
    }

    private static List<TransactionSynchronization> hooks() {
        return !TransactionSynchronizationManager.isSynchronizationActive() ? List.of()
                : TransactionSynchronizationManager.getSynchronizations().stream()
                        .filter(hook -> !isOwn(hook)).toList();
    }

    private static boolean isOwn(TransactionSynchronization hook) {
        return hook instanceof CommitHooks || hook instanceof FollowUpErrors || hook instanceof CallerTransaction
                || hook instanceof JoinableConnection;
    }

    /** Spring's hooks are private classes, so their packages identify them. Most only release resources. */
    static boolean isFollowUp(TransactionSynchronization hook) {
        Class<?> type = hook.getClass();
        if (isOwn(hook)) {
            return false;
        }
        if (BROKER_PACKAGE.matcher(type.getName()).lookingAt()) {
            return true; // It commits a transactional template.
        }
        if (!FRAMEWORK_PACKAGE.matcher(type.getName()).lookingAt()) {
            return overrides(type, "afterCommit") || overrides(type, "afterCompletion", int.class);
        }
        BeanWrapper bean = new BeanWrapperImpl(hook);
        if (!bean.isReadableProperty("transactionPhase")) { // Another version could hide a listener's phase.
            return type.getPackageName().equals(TransactionPhase.class.getPackageName());
        }
        Object phase = bean.getPropertyValue("transactionPhase");
        return phase == TransactionPhase.AFTER_COMMIT || phase == TransactionPhase.AFTER_COMPLETION;
    }

    private static boolean overrides(Class<?> type, String method, Class<?>... parameters) {
        return ClassUtils.getMethod(type, method, parameters).getDeclaringClass() != TransactionSynchronization.class;
    }

    private void execute(String sql) {
        try {
            SilentRollback.execute(connection, sql);
        } catch (SQLException e) {
            throw new IllegalStateException("the transaction failed before its commit", e);
        }
    }
}
