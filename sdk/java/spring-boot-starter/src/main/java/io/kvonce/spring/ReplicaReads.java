package io.kvonce.spring;

import io.kvonce.Dialect;
import java.sql.SQLException;
import java.util.HashSet;
import java.util.Set;
import java.util.function.Consumer;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;

/**
 * The services without {@code readOnly} for which an inner router selects another data source. That
 * can be a replica or another tenant, so they run only if the database can reject their writes.
 * Checking their SQL would miss a query that calls a writing function.
 */
final class ReplicaReads {
    private static final String ABORTED_TRANSACTION = "25P02";
    /** Read-only mode permits a few changes, such as NOTIFY. The query fails if the rollback would hide an error. */
    private static final String DISCARD = "SELECT 1; ROLLBACK TO SAVEPOINT kvonce_reads; ";

    private final TransactionPlan plan;
    private final ConnectionHolder holder;
    /** Stops the listener because of the named service, and throws. */
    private final Consumer<String> stop;
    /** Admitted services that have not reached {@link #run}. Behind a frozen proxy, they never do. */
    private final Set<String> pending = new HashSet<>();
    private @Nullable String lastAdmitted;
    private boolean unguardedUse;
    private int depth;

    ReplicaReads(TransactionPlan plan, ConnectionHolder holder, Consumer<String> stop) {
        this.plan = plan;
        this.holder = holder;
        this.stop = stop;
    }

    /** Returns whether the service may run. */
    boolean admit(String service) {
        if (plan.onMismatch() == KvonceProperties.Reaction.WARN || !canRejectWrites()) {
            return false;
        }
        pending.add(service);
        lastAdmitted = service;
        return true;
    }

    /**
     * JPA defers writes, and a changed entity does not show which tenant was selected at the time.
     * Only PostgreSQL has read-only savepoints.
     */
    private boolean canRejectWrites() {
        try {
            return plan.manager() instanceof DataSourceTransactionManager
                    && Dialect.of(holder.getConnection()) == Dialect.POSTGRES;
        } catch (SQLException e) {
            throw new IllegalStateException("cannot identify the transaction's database", e);
        }
    }

    /** Records that other code uses the connection while the inner router selects another data source. */
    void noteUse() {
        unguardedUse |= depth == 0;
    }

    /** Runs any service that joins the transaction. */
    @Nullable Object run(String service, MethodInvocation call) throws Throwable {
        if (!pending.remove(service) && depth == 0) {
            return call.proceed();
        }
        begin();
        Throwable thrown = null;
        try {
            return call.proceed();
        } catch (Throwable e) {
            thrown = e;
            throw e;
        } finally {
            end(service, thrown);
        }
    }

    private void begin() {
        try {
            SilentRollback.execute(holder.getConnection(), "SAVEPOINT kvonce_reads; SET TRANSACTION READ ONLY");
            depth++;
        } catch (SQLException e) {
            holder.setRollbackOnly();
            throw new IllegalStateException("cannot make the transaction read-only for a service", e);
        }
    }

    private void end(String service, @Nullable Throwable thrown) {
        depth--;
        CallerTransaction caller = CallerTransaction.current(); // Outbox and Inbox can fail before their SQL.
        if (caller != null && caller.hasFailed()
                || thrown != null && Failure.causes(thrown).anyMatch(Dialect.POSTGRES::isReadOnly)) {
            stop.accept(service);
        }
        try {
            // Leaving the savepoint also restores the transaction's previous access mode.
            SilentRollback.execute(holder.getConnection(),
                    (depth == 0 ? DISCARD : "") + "RELEASE SAVEPOINT kvonce_reads");
        } catch (SQLException e) {
            holder.setRollbackOnly();
            boolean explained = thrown != null && Failure.causes(thrown).anyMatch(ReplicaReads::isOriginalSqlError);
            if (!explained && ABORTED_TRANSACTION.equals(e.getSQLState())) {
                // The service has caught an SQL error, which may be that of a write.
                stop.accept(service);
            } else if (!explained) {
                throw new IllegalStateException("cannot make the transaction writable after " + service, e);
            }
        }
    }

    private static boolean isOriginalSqlError(Throwable error) {
        return error instanceof SQLException e && !ABORTED_TRANSACTION.equals(e.getSQLState());
    }

    /** Other code may have written for the service's tenant, and a hook can still run a deferred write. */
    void checkAtCommit() {
        if (lastAdmitted != null && (unguardedUse || !pending.isEmpty() || CommitHooks.exist())) {
            stop.accept(lastAdmitted);
        }
    }
}
