package io.kvonce;

import java.lang.StackWalker.StackFrame;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * Inspects this thread's Spring transaction. It calls Spring's public methods by name, because the
 * client has no dependencies, and finds no transaction if Spring is absent.
 */
final class SpringTransactions {
    private static final @Nullable Class<?> MANAGER = find("transaction.support.TransactionSynchronizationManager");
    private static final @Nullable Class<?> HOLDER = find("jdbc.datasource.ConnectionHolder");
    private static final @Nullable Class<?> HANDLE = find("jdbc.datasource.ConnectionHandle");
    private static final @Nullable Class<?> PROXY = find("jdbc.datasource.ConnectionProxy");

    private SpringTransactions() {
    }

    /** Returns whether a write on this thread would join a transaction that can still roll back. */
    static boolean canUndoWrites() {
        return !ask("isCurrentTransactionReadOnly") && isOpen();
    }

    /** Returns whether the connection is that of an open transaction, or is a proxy of it. */
    static boolean owns(Connection connection) throws SQLException {
        if (!isOpen()) {
            return false;
        }
        List<Object> bound = boundConnections();
        for (Connection layer = connection; layer != null; layer = targetOf(layer)) {
            if (bound.contains(layer)) {
                return true;
            }
        }
        return false;
    }

    private static boolean isOpen() {
        // An after-commit event listener still sees an active transaction, but no synchronization.
        return ask("isActualTransactionActive") && ask("isSynchronizationActive") && !isAfterCommit();
    }

    /**
     * Spring's state does not change for {@code afterCommit}, so only the stack shows it. The hook
     * must be one of the current transaction's, because it can begin another transaction.
     */
    private static boolean isAfterCommit() {
        if (!(call(MANAGER, null, "getSynchronizations") instanceof List<?> hooks) || hooks.isEmpty()) {
            return false;
        }
        StackWalker stack = StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE);
        return stack.walk(frames -> frames.anyMatch(frame -> isAfterCommitOf(hooks, frame)));
    }

    private static boolean isAfterCommitOf(List<?> hooks, StackFrame frame) {
        return frame.getMethodName().equals("afterCommit")
                && frame.getMethodType().parameterCount() == 0
                && hooks.stream().anyMatch(frame.getDeclaringClass()::isInstance);
    }

    private static List<Object> boundConnections() {
        List<Object> connections = new ArrayList<>();
        if (HOLDER == null || !(call(MANAGER, null, "getResourceMap") instanceof Map<?, ?> resources)) {
            return connections;
        }
        for (Object resource : List.copyOf(resources.values())) {
            Object handle = HOLDER.isInstance(resource) ? call(HOLDER, resource, "getConnectionHandle") : null;
            if (handle != null && call(HANDLE, handle, "getConnection") instanceof Connection connection) {
                connections.add(connection);
            }
        }
        return connections;
    }

    /** Returns the connection behind one of Spring's proxies, or null for any other connection. */
    private static @Nullable Connection targetOf(Connection connection) throws SQLException {
        if (PROXY == null || !connection.isWrapperFor(PROXY)) {
            return null;
        }
        return (Connection) call(PROXY, connection.unwrap(PROXY), "getTargetConnection");
    }

    private static boolean ask(String method) {
        return Boolean.TRUE.equals(call(MANAGER, null, method));
    }

    private static @Nullable Object call(@Nullable Class<?> type, @Nullable Object target, String method) {
        try {
            return type == null ? null : type.getMethod(method).invoke(target);
        } catch (ReflectiveOperationException e) { // A check that cannot run must not fail the call.
            return null;
        }
    }

    private static @Nullable Class<?> find(String name) {
        try {
            return Class.forName("org.springframework." + name);
        } catch (ClassNotFoundException | LinkageError e) {
            return null;
        }
    }
}
