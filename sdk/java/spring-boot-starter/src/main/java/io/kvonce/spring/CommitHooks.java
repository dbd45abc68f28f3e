package io.kvonce.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collection;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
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
import org.springframework.util.StringUtils;

/**
 * Commits a listener's transaction together with the application's hooks. A follow-up is a hook
 * that runs after the commit: a retry cannot repeat it, because the message is then a duplicate.
 */
final class CommitHooks implements TransactionSynchronization {
    private static final Logger LOG = LoggerFactory.getLogger(CommitHooks.class);
    private static final Pattern BROKER_PACKAGE =
            Pattern.compile("org\\.springframework\\.(?:amqp\\.)?(kafka|rabbit|jms)\\.");

    private final Delivery delivery;
    private final TransactionStatus transaction;
    private final Connection connection;
    private @Nullable String followUp;
    private boolean committed;

    CommitHooks(Delivery delivery, TransactionStatus transaction, Connection connection) {
        this.delivery = delivery;
        this.transaction = transaction;
        this.connection = connection;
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
            if (followUp != null) {
                delivery.followUpInDoubt = true;
                LOG.warn("The commit of {} failed. If it took effect anyway, it has skipped {}",
                        delivery.listener.describe(delivery.key), followUp);
            }
            throw e;
        }
        if (delivery.followUpError != null) {
            throw Failure.ofFollowUp(delivery.followUpError);
        }
    }

    /** Makes the exceptions of event listeners after a commit visible, because Spring only logs them. */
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
        for (TransactionSynchronization hook : hooks()) {
            String name = describeFollowUp(hook);
            if (name != null) {
                followUp = name;
                delivery.countsSends = false; // Waiting for a follow-up's send would not make it safe.
                delivery.listener.method.warnOnce(name + " runs after the database commit, so a crash in between "
                        + "loses it: the redelivery is a duplicate", "only the Outbox bean survives such a crash");
            }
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
                        .filter(hook -> !(hook instanceof CommitHooks || hook instanceof CallerTransaction))
                        .filter(hook -> !(hook instanceof JoinableConnection)).toList();
    }

    /** Spring's hooks are private classes, so their packages identify them. Most only release resources. */
    private static @Nullable String describeFollowUp(TransactionSynchronization hook) {
        Class<?> type = hook.getClass();
        Matcher broker = BROKER_PACKAGE.matcher(type.getName());
        if (broker.lookingAt()) {
            return "the commit of a transactional " + StringUtils.capitalize(broker.group(1)) + "Template";
        }
        if (!type.getName().matches("org\\.(springframework|mybatis|hibernate)\\..*")) {
            boolean overrides = ClassUtils.getMethod(type, "afterCommit").getDeclaringClass()
                    != TransactionSynchronization.class;
            return overrides ? type.getName() + ".afterCommit" : null;
        }
        BeanWrapper bean = new BeanWrapperImpl(hook);
        if (!bean.isReadableProperty("transactionPhase")) {
            return type.getPackageName().equals(TransactionPhase.class.getPackageName())
                    ? "a @TransactionalEventListener whose phase this version of Spring hides" : null;
        }
        return bean.getPropertyValue("transactionPhase") == TransactionPhase.AFTER_COMMIT
                ? "a @TransactionalEventListener" : null;
    }

    private void execute(String sql) {
        try {
            SilentRollback.execute(connection, sql);
        } catch (SQLException e) {
            throw new IllegalStateException("the transaction failed before its commit", e);
        }
    }
}
