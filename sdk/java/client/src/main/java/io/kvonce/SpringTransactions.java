package io.kvonce;

import java.lang.System.Logger.Level;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;

/**
 * Detects a Spring transaction that can roll back after the cluster has stored a success. It calls
 * Spring's public methods by name, because the client has no dependencies.
 */
final class SpringTransactions {
    private static final int MAX_WARNINGS = 1024;
    private static final @Nullable Class<?> MANAGER = findManager();
    private static final Set<String> WARNED = ConcurrentHashMap.newKeySet();

    private SpringTransactions() {
    }

    static void warnIfOpen(String consumer) {
        // An after-commit event listener still sees an active transaction, but no synchronization.
        boolean open = ask("isActualTransactionActive") && ask("isSynchronizationActive")
                && !ask("isCurrentTransactionReadOnly");
        if (open && WARNED.size() < MAX_WARNINGS && WARNED.add(consumer)) {
            Cluster.LOG.log(Level.WARNING, "once() for consumer {0} was called inside a Spring transaction; after a "
                    + "rollback, retries get the stored result although its rows are missing. Use the SQL inbox "
                    + "(SqlInbox), or start the transaction inside the handler", Bytes.label(consumer));
        }
    }

    private static boolean ask(String method) {
        try {
            return MANAGER != null && Boolean.TRUE.equals(MANAGER.getMethod(method).invoke(null));
        } catch (ReflectiveOperationException e) { // A check must not fail the call.
            return false;
        }
    }

    private static @Nullable Class<?> findManager() {
        try {
            return Class.forName("org.springframework.transaction.support.TransactionSynchronizationManager");
        } catch (ClassNotFoundException | LinkageError e) {
            return null;
        }
    }
}
