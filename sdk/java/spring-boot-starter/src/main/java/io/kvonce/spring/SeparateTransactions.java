package io.kvonce.spring;

import java.util.HashSet;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;

/**
 * Warns of the services of one attempt that commit outside the listener's transaction. That may be
 * intended, as for an audit log, so it never stops the listener.
 */
final class SeparateTransactions {
    private static final String CONSEQUENCE =
            ", so it commits without the message's key, and repeats after a crash or a failed attempt";

    private final TransactionPlan plan;
    /** Only a manager's first caller is reported, and not the repositories that it calls in turn. */
    private final Set<TransactionManager> otherManagers = new HashSet<>();

    SeparateTransactions(TransactionPlan plan) {
        this.plan = plan;
    }

    void check(String participant, @Nullable TransactionManager manager, TransactionDefinition wanted) {
        if (manager == null || wanted.isReadOnly()) {
            return;
        }
        if (manager == plan.manager()) {
            checkPropagation(participant, wanted);
        } else if (otherManagers.add(manager)) {
            checkOtherManager(participant, manager, wanted);
        }
    }

    private void checkPropagation(String participant, TransactionDefinition wanted) {
        if (wanted.getPropagationBehavior() == TransactionDefinition.PROPAGATION_REQUIRES_NEW) {
            plan.method().warnOnce(participant + " uses REQUIRES_NEW" + CONSEQUENCE,
                    "unless that is intended, use the propagation REQUIRED");
        }
    }

    private void checkOtherManager(String participant, TransactionManager manager, TransactionDefinition wanted) {
        Database database = Database.of(manager);
        if (database == null) {
            return; // A broker's manager, for example, could not store the key.
        }
        if (database.source == plan.database().source) {
            checkPropagation(participant, wanted); // Spring binds a connection to its data source.
        } else {
            plan.method().warnOnce(participant + " uses another transaction manager" + CONSEQUENCE,
                    "unless that is intended, name that manager in the listener's @Transactional");
        }
    }
}
