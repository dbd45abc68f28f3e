package io.kvonce.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.function.Consumer;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * After an error, PostgreSQL answers a commit with a rollback, and its driver reports success. In
 * cluster mode, nothing else would notice that before the message is recorded as applied.
 */
final class SilentRollback implements TransactionSynchronization {
    private static final String REMEDY =
            "after an error of the database, rethrow it, or avoid it with ON CONFLICT or a savepoint";

    private final Database database;
    private final Consumer<SQLException> reaction;

    private SilentRollback(Database database, Consumer<SQLException> reaction) {
        this.database = database;
        this.reaction = reaction;
    }

    /** Makes the commit of the listener's own transaction fail. */
    static void prevent() {
        CallerTransaction transaction = CallerTransaction.current();
        if (transaction != null) {
            TransactionSynchronizationManager.registerSynchronization(new SilentRollback(transaction.database, e -> {
                throw new IllegalStateException("the method returned, but its transaction cannot commit; " + REMEDY, e);
            }));
        }
    }

    /** A service's own transaction only causes a warning, since it may contain nothing but the failed statement. */
    static void watchService(Database database) {
        Delivery delivery = Delivery.CURRENT.get();
        if (delivery != null && delivery.entered && delivery.listener.method.once().store() == Once.Store.CLUSTER) {
            String name = TransactionSynchronizationManager.getCurrentTransactionName();
            TransactionSynchronizationManager.registerSynchronization(new SilentRollback(database, e ->
                    delivery.listener.method.warnOnce("PostgreSQL rolled back the transaction " + name
                            + " instead of committing it, but the message counts as applied", REMEDY)));
        }
    }

    @Override
    public void beforeCommit(boolean readOnly) {
        ConnectionHolder holder = database.holder();
        try {
            if (holder != null && !readOnly) {
                probe(holder.getConnection());
            }
        } catch (SQLException e) {
            reaction.accept(e);
        }
    }

    private static void probe(Connection connection) throws SQLException {
        if (connection.getMetaData().getDatabaseProductName().equals("PostgreSQL")) {
            try (Statement statement = connection.createStatement()) {
                statement.execute("SELECT 1");
            }
        }
    }
}
