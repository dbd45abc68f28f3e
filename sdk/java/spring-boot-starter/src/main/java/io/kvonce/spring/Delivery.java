package io.kvonce.spring;

import io.kvonce.Declined;
import io.kvonce.Message;
import java.sql.SQLException;
import java.util.Map;
import java.util.function.Predicate;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.NoTransactionException;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.util.ClassUtils;

/** One attempt at a message. It connects the container, which has the bytes, with the method's advice. */
final class Delivery {
    static final ThreadLocal<@Nullable Delivery> CURRENT = new ThreadLocal<>();
    private static final boolean HAS_JDBC =
            ClassUtils.isPresent("org.springframework.jdbc.core.JdbcTemplate", Delivery.class.getClassLoader());

    /** The method that handles the message. With a class-level listener, its advice corrects this. */
    volatile OnceListener listener;
    final Position position;
    final byte[] body;
    final Map<String, @Nullable String> headers;
    final long started = System.nanoTime();
    /** The sends of the method, its advice and its commit hooks. */
    final Sends sends = new Sends();
    volatile String key = "";
    @Nullable Message message;
    @Nullable String correlationId;
    /** The dead letter that is being replayed, if any. */
    @Nullable Letter letter;
    /** Stays unchanged if the application's filter drops the message. */
    String outcome = "filtered";
    @Nullable Failure failure;
    /** Whether a failure of this attempt would end the retries. */
    Predicate<Failure> isFinal = failure -> failure.kind == Failure.Kind.REJECT;
    /** Whether a final failure may be retried if its transaction turns out to have failed. */
    boolean mayDoubtVerdict;
    /** Whether this attempt has used that permission. */
    boolean verdictDoubted;
    /** Whether the method's own code has started. */
    boolean entered;
    /** What the method threw, even if other advice has swallowed it. */
    @Nullable Throwable thrown;
    /** Updates the store after the method's transaction, while the message's tenant is still selected. */
    Runnable bookkeeping = () -> { };
    /** In SQL mode, the transaction while the method runs. */
    @Nullable ListenerTransaction transaction;
    /** The mark that this attempt has stored, or has taken over from an interrupted one. */
    @Nullable FollowUpMark mark;
    /** Whether this is no attempt, but only a call that erases the mark while the tenant is selected. */
    boolean onlyErases;
    /** The exception of a follow-up, which Spring only logs. */
    @Nullable Throwable followUpError;
    private @Nullable RuntimeException rollback;

    Delivery(OnceListener listener, Position position, byte @Nullable [] body, Map<String, @Nullable String> headers,
            @Nullable String correlationId) {
        this.listener = listener;
        this.position = position;
        this.body = body == null ? new byte[0] : body;
        this.headers = headers;
        this.correlationId = correlationId == null ? headers.get("correlation-id") : correlationId;
    }

    /** Returns a delivery of the same message that only erases this one's mark. */
    Delivery forErasure() {
        Delivery erasure = new Delivery(listener, position, body, headers, correlationId);
        erasure.key = key;
        erasure.letter = letter;
        erasure.mark = mark;
        erasure.onlyErases = true;
        return erasure;
    }

    /** The innermost advice. */
    static @Nullable Object observe(MethodInvocation invocation) throws Throwable {
        Delivery delivery = CURRENT.get();
        if (delivery == null) {
            throw new IllegalStateException("advice has moved a @Once method to another thread; remove that advice");
        }
        if (delivery.entered) { // Other advice is retrying, but each call needs an attempt of its own.
            throw delivery.thrown != null ? delivery.thrown
                    : new IllegalStateException("advice has called a @Once method twice; remove that advice");
        }
        delivery.entered = true;
        // In cluster mode, Spring owns the transaction. It would commit after a checked exception, and
        // roll back silently after setRollbackOnly.
        TransactionStatus transaction = currentTransaction();
        try {
            Object result = invocation.proceed();
            if (transaction != null) {
                delivery.requireCommittable(transaction);
                if (transaction.isNewTransaction() && HAS_JDBC) {
                    SilentRollback.prevent();
                }
            }
            return result;
        } catch (Throwable e) {
            delivery.thrown = e;
            if (transaction != null && !(e instanceof Declined)) {
                transaction.setRollbackOnly();
            }
            throw e;
        }
    }

    void noteRollback(String participant, Throwable error) {
        if (rollback == null) {
            String remedy = Failure.causes(error).anyMatch(SQLException.class::isInstance)
                    ? "check for the conflict before writing, or use ON CONFLICT"
                    : "add noRollbackFor to that @Transactional if it throws before any change, or return a value";
            rollback = new IllegalStateException("the method caught " + error.getClass().getSimpleName() + " from "
                    + participant + ", which had marked the shared transaction rollback-only; to dead-letter such a "
                    + "message at once, remove the catch and list the exception in giveUpOn; to continue, " + remedy,
                    error);
        }
    }

    void requireCommittable(TransactionStatus status) {
        if (status.isRollbackOnly()) {
            throw rollback != null ? rollback : new IllegalStateException("the method returned, but its transaction "
                    + "is marked rollback-only; do not catch an exception that has passed through a @Transactional "
                    + "method, a TransactionTemplate or JPA, and throw GiveUp instead of calling setRollbackOnly");
        }
    }

    private static @Nullable TransactionStatus currentTransaction() {
        try {
            return TransactionAspectSupport.currentTransactionStatus();
        } catch (NoTransactionException e) {
            return null;
        }
    }

    /** The advice of a handler without {@link Once}, which every replay would run again. */
    static @Nullable Object skipInReplay(MethodInvocation invocation) throws Throwable {
        Delivery delivery = CURRENT.get();
        if (delivery == null || delivery.letter == null || delivery.entered) {
            return invocation.proceed();
        }
        delivery.outcome = "not_deduplicated";
        return null;
    }

    /** The innermost advice of a container, whose other advice could swallow a failure. */
    static @Nullable Object observeConversion(MethodInvocation invocation) throws Throwable {
        try {
            return invocation.proceed();
        } catch (Throwable e) {
            Delivery delivery = CURRENT.get();
            if (delivery != null && delivery.failure == null) {
                delivery.failure = Failure.ofContainer(e);
            }
            throw e;
        }
    }

    /** Converts the message and calls the method. Returns null if the message is finished. */
    @Nullable Failure call(Runnable invoke) {
        try {
            invoke.run();
        } catch (Throwable e) {
            if (failure != null && failure.kind != Failure.Kind.REJECT && rejects(e) && !rejects(thrown)) {
                warnOfAdvice();
            }
            return failure == null ? Failure.ofContainer(e) : failure;
        }
        if (failure != null) {
            warnOfAdvice();
        }
        return failure;
    }

    private static boolean rejects(@Nullable Throwable error) {
        return error != null && Failure.ofHandler(error).kind == Failure.Kind.REJECT;
    }

    private void warnOfAdvice() {
        listener.method.warnOfErrorHandling("the decision of the container's advice, which runs in every attempt, "
                + "to swallow or reject a failure");
    }

    /** Runs the method with its other advice, and fails unless the method itself has succeeded. */
    void proceed(MethodInvocation invocation) {
        try {
            invocation.proceed();
        } catch (Throwable e) {
            throw classify(e);
        }
        if (thrown != null) {
            throw classify(thrown);
        }
        if (!entered) {
            throw Failure.waiting("other advice, such as a circuit breaker, did not call the method", null);
        }
    }

    /** The annotation's lists describe the method's exceptions, not those of the advice before it. */
    Failure classify(Throwable error) {
        if (rollback != null && Failure.causes(error).anyMatch(Delivery::isAbortedTransaction)) {
            return Failure.ofHandler(rollback); // The later statement failed only because of the caught error.
        }
        boolean listsApply = entered && !BrokerOutage.caused(error);
        return listsApply ? listener.method.classify(error) : Failure.ofHandler(error);
    }

    private static boolean isAbortedTransaction(Throwable error) {
        return error instanceof SQLException e && "25P02".equals(e.getSQLState());
    }
}
