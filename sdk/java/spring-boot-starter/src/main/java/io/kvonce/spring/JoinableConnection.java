package io.kvonce.spring;

import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Lets a JDBC transaction manager join a listener's JPA transaction. JPA's own holder reports no
 * transaction, so that manager would begin one on the same connection, and commit it early.
 */
final class JoinableConnection extends ConnectionHolder implements TransactionSynchronization {
    private final TransactionPlan plan;
    private final ConnectionHolder original;

    private JoinableConnection(TransactionPlan plan, ConnectionHolder original) {
        super(original.getConnection(), true);
        this.plan = plan;
        this.original = original;
        setSynchronizedWithTransaction(true);
        if (original.hasTimeout()) {
            setTimeoutInMillis(original.getTimeToLiveInMillis());
        }
    }

    /** Replaces the transaction's holder until its BEFORE_COMMIT listeners have run, or it rolls back. */
    static JoinableConnection replace(TransactionPlan plan, ConnectionHolder original) {
        JoinableConnection joinable = new JoinableConnection(plan, original);
        TransactionSynchronizationManager.registerSynchronization(joinable);
        plan.database().bind(joinable);
        return joinable;
    }

    /**
     * Marks JPA's transaction as rollback-only if a JDBC service has marked this holder, which JPA
     * ignores. That cannot happen at once, because a NESTED service's rollback removes the mark.
     */
    void forwardRollbackOnly() {
        if (isRollbackOnly()) {
            TransactionTemplate participant = new TransactionTemplate(plan.manager());
            participant.setPropagationBehavior(TransactionDefinition.PROPAGATION_MANDATORY);
            participant.executeWithoutResult(TransactionStatus::setRollbackOnly);
        }
    }

    /** A service that a hook calls after the commit must begin its own transaction. */
    @Override
    public void beforeCompletion() {
        plan.database().bind(original);
        forwardRollbackOnly();
    }
}
