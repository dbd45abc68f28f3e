package io.kvonce.spring;

import io.kvonce.KvonceException;
import io.kvonce.Message;
import io.kvonce.Receipt;
import io.kvonce.spring.InboxTables.Tables;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Locale;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionException;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.util.function.SingletonSupplier;

/** Records keys in the application's database. It owns the transaction, which {@code @Transactional} joins. */
final class SqlStore implements KeyStore {
    private static final String INTERRUPTED =
            "applied, follow-up failed: an earlier attempt committed, but did not confirm its work after the commit";

    private final OnceMethod method;
    private final String consumer;
    private final InboxTables inboxes;
    private final PoolSlots slots;
    private final Supplier<TransactionPlan> plan;

    SqlStore(OnceMethod method, String consumer, InboxTables inboxes, PoolSlots slots,
            KvonceProperties.Reaction onMismatch, ConfigurableListableBeanFactory beans) {
        this.method = method;
        this.consumer = consumer;
        this.inboxes = inboxes;
        this.slots = slots;
        method.require(!method.once().rerunnable() && method.once().idempotencyWindow().isEmpty(),
                "rerunnable and idempotencyWindow have no effect in SQL mode", "remove them, or set store = CLUSTER");
        TransactionAttribute definition = TransactionPlan.definition(method, beans);
        plan = SingletonSupplier.of(() -> TransactionPlan.of(method, definition, onMismatch, beans));
    }

    @Override
    public void check() {
        if (!openDefault()) {
            return; // Each tenant's tables are checked at its first message.
        }
        TransactionStatus transaction = begin();
        try {
            holder();
            callerTransaction();
        } finally {
            manager().rollback(transaction);
        }
    }

    /** Opens the tables of the database that needs no tenant, and returns false if there is none. */
    boolean openDefault() {
        boolean exists = plan.get().database().hasTarget();
        if (exists) {
            inboxes.openDefault(plan.get().database(), consumer);
        }
        return exists;
    }

    private Tables tables() {
        Database database = plan.get().database();
        if (!database.hasTarget()) {
            throw new Failure(Failure.Kind.COUNT, Failure.HANDLER_FAILED,
                    "no known tenant is selected; " + TransactionPlan.TENANT_REMEDY, null);
        }
        return inboxes.open(database, consumer);
    }

    @Override
    public String apply(Message message, Delivery delivery, MethodInvocation invocation) {
        Tables tables = tables();
        PoolSlots.Slot slot = slots.acquire(plan.get().database().target());
        try {
            return transact(message, tables, slot, delivery, invocation);
        } finally {
            slot.release();
        }
    }

    private String transact(Message message, Tables tables, PoolSlots.Slot slot, Delivery delivery,
            MethodInvocation invocation) {
        TransactionStatus transaction = begin();
        try {
            callerTransaction().confirmSendsOf(consumer, delivery.key);
            inboxes.checkLocation(plan.get().database().target(), holder().getConnection());
            Receipt<String> receipt = once(message, tables, transaction, delivery, invocation);
            FollowUpMark mark = mark(tables, message, delivery.position.text());
            CommitHooks hooks = new CommitHooks(delivery, transaction, holder().getConnection(), mark);
            hooks.commit(manager());
            // The follow-ups' sends can wait for a broker, which needs no connection.
            slot.release();
            hooks.finishFollowUps();
            String marked = receipt.result();
            if (marked != null && delivery.position.replaces(marked)) {
                delivery.mark = mark(tables, message, marked);
                throw new Failure(Failure.Kind.REJECT, Failure.FOLLOW_UP_FAILED, INTERRUPTED, null);
            }
            return receipt.status().name().toLowerCase(Locale.ROOT);
        } catch (RuntimeException | Error e) {
            Failure failure = classify(e, tables, delivery);
            if (mayHideOutage(failure, delivery) && !isTransactionUsable()) {
                delivery.verdictDoubted = true;
                failure = Failure.waiting("the listener failed after its transaction had failed", e);
            }
            rollBack(transaction, failure, Failure.causes(e).anyMatch(tables.dialect()::isReadOnly));
            throw failure;
        }
    }

    private FollowUpMark mark(Tables tables, Message message, String position) {
        return new FollowUpMark(tables.inbox(), plan.get().database().source, message, position);
    }

    /** The receipt's result is the position in a duplicate's mark, if it has one. */
    private Receipt<String> once(Message message, Tables tables, TransactionStatus transaction, Delivery delivery,
            MethodInvocation invocation) {
        try {
            Connection shared = holder().getConnection();
            return tables.inbox().onceWithoutSavepoint(shared, message, FollowUpMark.FORMAT, connection -> {
                new ListenerTransaction(plan.get(), holder())
                        .watch(delivery, () -> delivery.proceed(invocation));
                delivery.requireCommittable(transaction);
                transaction.flush(); // JPA's callbacks must run before the inbox checks the transaction.
                return null;
            });
        } catch (KvonceException e) {
            if (!delivery.entered && Letter.RECORD_STATES.contains(e.code())) {
                manager().commit(transaction); // Waits until a standby has the record, too.
            }
            throw Failure.ofStore(e);
        }
    }

    private Failure classify(Throwable error, Tables tables, Delivery delivery) {
        Failure failure = delivery.classify(error);
        if (!failure.isFollowUp() && DatabaseOutage.isNodeDown(error)) {
            return Failure.waiting("a Citus node is unavailable", error);
        }
        // After a lost connection, the error of Spring's rollback can hide the method's.
        boolean outage = DatabaseOutage.caused(error, tables.dialect())
                || DatabaseOutage.caused(delivery.thrown, tables.dialect());
        if (!outage || failure.isFollowUp()) {
            return failure;
        }
        // The message may be the cause. In a real outage, the next attempt fails before the method.
        String reason = "the database is unavailable or busy";
        return delivery.entered && failure.kind != Failure.Kind.WAIT
                ? new Failure(Failure.Kind.SUSPECT, Failure.HANDLER_FAILED, reason, error)
                : Failure.waiting(reason, error);
    }

    /**
     * After an error of the database, Hibernate can return no entity instead of throwing. The method's
     * exception then shows no such error, and the message would be dead-lettered for an outage.
     */
    private static boolean mayHideOutage(Failure failure, Delivery delivery) {
        return delivery.mayDoubtVerdict && delivery.thrown != null && delivery.isFinal.test(failure)
                && Failure.causes(delivery.thrown).noneMatch(SQLException.class::isInstance);
    }

    private boolean isTransactionUsable() {
        try {
            SilentRollback.execute(holder().getConnection(), "SELECT 1");
            return true;
        } catch (SQLException | RuntimeException e) {
            return false;
        }
    }

    private PlatformTransactionManager manager() {
        return plan.get().manager();
    }

    private TransactionStatus begin() {
        try {
            return manager().getTransaction(plan.get().definition());
        } catch (TransactionException e) {
            throw Failure.waiting("cannot begin a transaction", e);
        }
    }

    private ConnectionHolder holder() {
        ConnectionHolder holder = plan.get().database().holder();
        if (holder == null) {
            throw new Failure(Failure.Kind.HALT, "INVALID_OPTION", "the transaction manager does not share its JDBC "
                    + "connection; give it a JpaDialect that does, such as HibernateJpaDialect", null);
        }
        return holder;
    }

    private static CallerTransaction callerTransaction() {
        CallerTransaction transaction = CallerTransaction.current();
        if (transaction == null) {
            throw new Failure(Failure.Kind.HALT, "INVALID_OPTION", "the starter cannot follow the transaction "
                    + "manager's commits; keep its synchronization on, and let no BeanPostProcessor depend on it",
                    null);
        }
        return transaction;
    }

    private void rollBack(TransactionStatus transaction, Failure failure, boolean discard) {
        try {
            if (discard && !transaction.isCompleted()) {
                // After a switchover, only a new connection reaches the primary.
                holder().getConnection().abort(Runnable::run);
            }
        } catch (SQLException e) {
            failure.addSuppressed(e);
        }
        try {
            if (!transaction.isCompleted()) {
                manager().rollback(transaction);
            }
        } catch (RuntimeException e) {
            failure.addSuppressed(e);
        }
    }

    @Override
    public boolean canReplay(Message message, Duration keyAge) {
        return tables().inbox().canReplay(plan.get().database().source, message, keyAge);
    }

    @Override
    public void pinEntity(Message message) {
        if (plan.get().database().hasTarget()) {
            tables().inbox().pinEntity(plan.get().database().source, message);
        }
    }

    @Override
    public long countFailure(Message message, Failure reason) {
        return tables().inbox().countFailure(plan.get().database().source, message, reason.reason());
    }

    @Override
    public void forgetFailures(Message message) {
        tables().inbox().forgetFailures(plan.get().database().source, message);
    }
}
