package io.kvonce.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Fails the commit of a PostgreSQL transaction that had an error, because it would roll back and report success. */
record SilentRollback(Database database) implements TransactionSynchronization {
    /** Guards this thread's transaction, if it uses JDBC. */
    static void prevent() {
        CallerTransaction transaction = CallerTransaction.current();
        if (transaction != null) {
            TransactionSynchronizationManager.registerSynchronization(new SilentRollback(transaction.database));
        }
    }

    @Override
    public void beforeCommit(boolean readOnly) {
        ConnectionHolder holder = database.holder();
        if (holder != null) {
            probe(holder.getConnection());
        }
    }

    private static void probe(Connection connection) {
        try {
            if (connection.getMetaData().getDatabaseProductName().equals("PostgreSQL")) {
                try (Statement statement = connection.createStatement()) {
                    statement.execute("SELECT 1");
                }
            }
        } catch (SQLException e) {
            throw new IllegalStateException("the method returned, but its transaction cannot commit; after an error "
                    + "of the database, rethrow it, or avoid it with ON CONFLICT or a savepoint", e);
        }
    }
}
