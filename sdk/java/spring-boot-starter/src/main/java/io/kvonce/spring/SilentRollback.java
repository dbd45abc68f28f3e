package io.kvonce.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;
import org.springframework.jdbc.datasource.ConnectionHolder;

/**
 * After an error, PostgreSQL responds to a commit with a rollback, and its driver reports success.
 * The message would then be acknowledged without its changes.
 */
final class SilentRollback {
    private static final String REMEDY =
            "after an error of the database, rethrow it, or avoid it with ON CONFLICT or a savepoint";

    private final Consumer<SQLException> reaction;

    private SilentRollback(Consumer<SQLException> reaction) {
        this.reaction = reaction;
    }

    /** Makes the commit of this thread's transaction fail instead. */
    static void prevent() {
        CallerTransaction transaction = CallerTransaction.current();
        if (transaction != null) {
            transaction.guard = new SilentRollback(e -> {
                throw new IllegalStateException("the method returned, but its transaction cannot commit; " + REMEDY, e);
            });
        }
    }

    /**
     * Returns the guard for a service's own transaction in cluster mode. It only warns, because that
     * transaction may contain nothing but the failed statement.
     */
    static @Nullable SilentRollback forService(String name) {
        Delivery delivery = Delivery.CURRENT.get();
        if (delivery == null || !delivery.entered || delivery.listener.method.once().store() != Once.Store.CLUSTER) {
            return null;
        }
        return new SilentRollback(e -> delivery.listener.method.warnOnce("PostgreSQL rolled back the transaction "
                + name + " instead of committing it, but the message counts as applied", REMEDY));
    }

    void check(@Nullable ConnectionHolder holder) {
        try {
            if (holder != null && holder.getConnection().getMetaData().getDatabaseProductName().equals("PostgreSQL")) {
                execute(holder.getConnection(), "SELECT 1");
            }
        } catch (SQLException e) {
            reaction.accept(e);
        }
    }

    static void execute(Connection connection, String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }
}
