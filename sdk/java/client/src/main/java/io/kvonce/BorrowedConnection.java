package io.kvonce;

import java.sql.Connection;
import java.sql.SQLException;

/**
 * Tells the connection of a caller's transaction from a pooled one with auto-commit off, which JDBC
 * cannot do. The checks leave the caller's changes intact.
 */
final class BorrowedConnection {
    private static final String ACTIVE_TRANSACTION = "25001";

    private BorrowedConnection() {
    }

    /** Throws if a commit or a rollback on this connection would end its owner's work. */
    static void requireIdle(Connection connection, Dialect dialect) throws SQLException {
        if (connection.getAutoCommit()) {
            return;
        }
        if (SpringTransactions.owns(connection) || databaseReportsWork(new Jdbc(connection, 0), dialect)) {
            throw KvonceException.invalid("the DataSource returned the connection of an open transaction, which this "
                    + "call would commit; call it outside the transaction, or pass the pool itself");
        }
    }

    private static boolean databaseReportsWork(Jdbc jdbc, Dialect dialect) throws SQLException {
        return switch (dialect) {
            case POSTGRES -> postgresHasChanges(jdbc);
            case MYSQL -> mysqlHasTransaction(jdbc);
            case SQLITE -> false; // It has no such query, and its driver always keeps a transaction open.
        };
    }

    /** Only changes count, because a pool's initial statement or test query also begins a transaction. */
    private static boolean postgresHasChanges(Jdbc jdbc) throws SQLException {
        record State(boolean hasChanges, String isolation) {}

        String query = "SELECT txid_current_if_assigned() IS NOT NULL, current_setting('transaction_isolation')";
        State state = jdbc.row(query, row -> new State(row.getBoolean(1), row.getString(2)));
        if (!state.hasChanges && !state.isolation.equals("read committed")) {
            jdbc.connection().commit(); // After a query, only a new transaction can have another level.
        }
        return state.hasChanges;
    }

    /** MySQL rejects this statement in a transaction, which then continues. */
    private static boolean mysqlHasTransaction(Jdbc jdbc) throws SQLException {
        try {
            jdbc.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED");
        } catch (SQLException e) {
            if (ACTIVE_TRANSACTION.equals(e.getSQLState())) {
                return true;
            }
            throw e;
        }
        jdbc.execute("COMMIT"); // Resets the level. A driver may skip its own commit outside a transaction.
        return false;
    }
}
