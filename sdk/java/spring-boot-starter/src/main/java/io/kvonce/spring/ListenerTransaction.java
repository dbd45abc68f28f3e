package io.kvonce.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.interceptor.TransactionAttribute;

/**
 * The transaction that the starter has begun for one attempt. Spring silently ignores the isolation
 * level, timeout and tenant of code that joins a transaction, so this class checks them.
 */
final class ListenerTransaction {
    private static final Set<Integer> JOINING = Set.of(TransactionDefinition.PROPAGATION_REQUIRED,
            TransactionDefinition.PROPAGATION_SUPPORTS, TransactionDefinition.PROPAGATION_MANDATORY,
            TransactionDefinition.PROPAGATION_NESTED);
    private static final Map<Integer, String> LEVELS = Map.of(
            Connection.TRANSACTION_READ_UNCOMMITTED, "READ_UNCOMMITTED",
            Connection.TRANSACTION_READ_COMMITTED, "READ_COMMITTED",
            Connection.TRANSACTION_REPEATABLE_READ, "REPEATABLE_READ",
            Connection.TRANSACTION_SERIALIZABLE, "SERIALIZABLE");
    private static final String OTHER_TENANT =
            " is meant for another tenant or data source than the listener's transaction uses";

    final ReplicaReads replicaReads;
    /** Whether the service method that is about to start joins this transaction. */
    boolean joining;
    private final TransactionPlan plan;
    private final SeparateTransactions separateTransactions;
    private final Connection connection;
    private final ConnectionHolder original;
    private final ConnectionHolder bound;
    private final Object tenant;
    private final Object outerTenant;
    private @Nullable Failure mismatch;

    ListenerTransaction(TransactionPlan plan, ConnectionHolder holder) {
        this.plan = plan;
        separateTransactions = new SeparateTransactions(plan);
        connection = holder.getConnection();
        boolean isJdbc = plan.manager() instanceof DataSourceTransactionManager;
        original = isJdbc ? holder : JoinableConnection.replace(plan, holder);
        bound = plan.database().routes() ? new CheckedHolder() : original;
        tenant = plan.tenant();
        outerTenant = plan.outerTenant();
        replicaReads = new ReplicaReads(plan, original, this::reportPossibleWrite);
    }

    /** Runs the method. A mismatch fails the attempt, even if the method has caught its exception. */
    void watch(Delivery delivery, Runnable method) {
        delivery.transaction = this;
        rebind(bound);
        try {
            method.run();
        } catch (RuntimeException e) {
            throw mismatch == null ? e : mismatch;
        } finally {
            rebind(original);
            delivery.transaction = null;
        }
        if (mismatch != null) {
            throw mismatch;
        }
        if (original instanceof JoinableConnection joinable) {
            joinable.forwardRollbackOnly();
        }
        replicaReads.checkAtCommit();
        checkTenantAtCommit();
    }

    /** Hooks that used to run at the end of a service now run after the method. */
    private void checkTenantAtCommit() {
        if (plan.database().hasTarget() && tenant.equals(plan.tenant())) {
            return;
        }
        String problem = "it clears or changes the tenant before the commit";
        String remedy = "leave that to the RecordInterceptor or the container's advice";
        if (CommitHooks.exist()) {
            report(problem + ", so its event listeners would use another database", remedy);
        } else {
            plan.method().warnOnce(problem, remedy);
        }
    }

    private void rebind(ConnectionHolder holder) {
        if (bound != original) {
            plan.database().bind(holder);
        }
    }

    /** Checks code that asks for a transaction, and returns whether it joins this one. */
    boolean admit(String participant, @Nullable TransactionManager manager, TransactionDefinition wanted) {
        if (plan.database().holder() != bound) {
            return false; // It runs inside a service that has left this transaction.
        }
        separateTransactions.check(participant, manager, wanted);
        if (!plan.isSharedWith(manager)) {
            return false;
        }
        boolean joins = JOINING.contains(wanted.getPropagationBehavior());
        if (joins) {
            check(participant, wanted);
        }
        return joins;
    }

    private void check(String participant, TransactionDefinition wanted) {
        checkTenant(participant, wanted);
        int level = wanted.getIsolationLevel();
        if (level > plan.definition().getIsolationLevel() && level > actualIsolation()) {
            report(participant + " asks for " + LEVELS.get(level) + ", but joins the listener's transaction at "
                    + LEVELS.get(actualIsolation()), "add @Transactional(isolation = Isolation." + LEVELS.get(level)
                    + ") to the listener");
        }
        int timeout = wanted.getTimeout();
        if (timeout > 0 && !original.hasTimeout()) {
            plan.method().warnOnce(participant + " loses its timeout, because it joins the listener's transaction",
                    "add @Transactional(timeout = " + timeout + ") to the listener");
        }
    }

    private int actualIsolation() {
        try {
            return connection.getTransactionIsolation();
        } catch (SQLException e) {
            throw new IllegalStateException("cannot read the transaction's isolation level", e);
        }
    }

    /** An inner router often selects a replica, which is harmless for code that only reads. */
    private void checkTenant(String participant, @Nullable TransactionDefinition wanted) {
        if (tenant.equals(plan.tenant())) {
            return;
        }
        if (!outerTenant.equals(plan.outerTenant())) {
            report(participant + OTHER_TENANT, TransactionPlan.TENANT_REMEDY);
        } else if (wanted == null || wanted.isReadOnly()) {
            replicaReads.noteUse();
            warnOfReplica(participant);
        } else if (wanted instanceof TransactionAttribute && replicaReads.admit(participant)) { // Not a template.
            warnOfReplica(participant);
        } else {
            reportPossibleWrite(participant);
        }
    }

    private void warnOfReplica(String participant) {
        plan.method().warnOnce(participant + " selects another data source, but uses the listener's connection",
                "unless that is a replica, " + TransactionPlan.TENANT_REMEDY);
    }

    private void reportPossibleWrite(String participant) {
        report(participant + OTHER_TENANT,
                "if it only reads from a replica, make it readOnly; otherwise " + TransactionPlan.TENANT_REMEDY);
    }

    private void report(String problem, String remedy) {
        if (plan.onMismatch() == KvonceProperties.Reaction.WARN) {
            plan.method().warnOnce(problem, remedy);
            return;
        }
        if (mismatch == null) {
            mismatch = new Failure(Failure.Kind.HALT, "INVALID_OPTION", plan.method().refusal(problem,
                    remedy + ", or accept this with kvonce.sql.on-mismatch=warn").getMessage(), null);
        }
        throw mismatch;
    }

    /** Notices JDBC statements outside any {@code @Transactional} method, which join the transaction too. */
    private final class CheckedHolder extends ConnectionHolder {
        CheckedHolder() {
            super(connection, true);
            setSynchronizedWithTransaction(true);
            if (original.hasTimeout()) {
                setTimeoutInMillis(original.getTimeToLiveInMillis());
            }
        }

        @Override
        public Connection getConnection() {
            checkTenant("a JDBC statement", null);
            return super.getConnection();
        }

        @Override
        public void setRollbackOnly() {
            original.setRollbackOnly();
        }

        @Override
        public void resetRollbackOnly() {
            original.resetRollbackOnly();
        }

        @Override
        public boolean isRollbackOnly() {
            return original.isRollbackOnly();
        }
    }
}
