package io.kvonce.spring;

import org.jspecify.annotations.Nullable;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Warns of the services that commit outside the listener's transaction. That may be intended, as
 * for an audit log, so it never stops the listener.
 */
final class SeparateTransactions {
    private static final String CONSEQUENCE = ", so anything that it writes commits without the message's key, "
            + "and repeats after a crash or a failed attempt";
    private static final String USE_REQUIRED = "unless that is intended, use the propagation REQUIRED";

    private final TransactionPlan plan;

    SeparateTransactions(TransactionPlan plan) {
        this.plan = plan;
    }

    void check(String participant, @Nullable TransactionManager manager, TransactionDefinition wanted) {
        if (plan.isSharedWith(manager)) {
            checkPropagation(participant, wanted);
        } else if (manager instanceof PlatformTransactionManager other) {
            checkOtherManager(participant, other, wanted);
        }
    }

    private void checkPropagation(String participant, TransactionDefinition wanted) {
        if (wanted.isReadOnly()) {
            return;
        }
        int propagation = wanted.getPropagationBehavior();
        if (propagation == TransactionDefinition.PROPAGATION_REQUIRES_NEW) {
            plan.method().warnOnce(participant + " uses REQUIRES_NEW" + CONSEQUENCE, USE_REQUIRED);
        } else if (propagation == TransactionDefinition.PROPAGATION_NOT_SUPPORTED) {
            plan.method().warnOnce(participant + " uses NOT_SUPPORTED" + CONSEQUENCE, USE_REQUIRED);
        }
    }

    private void checkOtherManager(String participant, PlatformTransactionManager manager,
            TransactionDefinition wanted) {
        Database database = Database.of(manager);
        if (database == null) {
            return; // A broker's manager, for example, could not store the key.
        }
        if (hasTransaction(manager)) {
            // That is the listener's transaction, or that of a calling service that has been checked.
            checkPropagation(participant, wanted);
        } else if (database.source != plan.database().source && !wanted.isReadOnly()) {
            // For the listener's data source, another JPA manager throws an exception instead.
            plan.method().warnOnce(participant + " uses another transaction manager" + CONSEQUENCE,
                    "unless that is intended, name that manager in the listener's @Transactional, after you have "
                            + "copied the inbox's keys to its database (docs/sql/spring.md#services)");
        }
    }

    /**
     * Asks the manager with SUPPORTS, which begins nothing. A bound connection would not prove a
     * transaction, because Spring also binds one for a plain JDBC statement.
     */
    private static boolean hasTransaction(PlatformTransactionManager manager) {
        TransactionTemplate probe = new TransactionTemplate(manager);
        probe.setPropagationBehavior(TransactionDefinition.PROPAGATION_SUPPORTS);
        probe.setReadOnly(true); // A manager that validates its participants accepts this in any transaction.
        return Boolean.TRUE.equals(probe.execute(TransactionStatus::hasTransaction));
    }
}
