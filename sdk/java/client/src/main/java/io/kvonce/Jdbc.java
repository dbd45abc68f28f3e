package io.kvonce;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/** Runs kvonce's own statements on a connection. A timeout of 0 is no limit. */
record Jdbc(Connection connection, int timeoutSeconds) {
    private static final int STATEMENT_TIMEOUT_SECONDS = 20;
    private static final int NETWORK_TIMEOUT_MILLIS = 30_000;

    /** A function that uses JDBC. */
    interface Step<A, R> {
        R apply(A argument) throws SQLException;
    }

    /** Commits a step on a connection of its own. READ COMMITTED avoids gap locks and conflicts. */
    static <R> R transact(DataSource source, Dialect dialect, Step<Jdbc, R> step) {
        return borrow(source, dialect, false, jdbc -> {
            if (dialect != Dialect.SQLITE) {
                jdbc.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED");
            }
            R result = step.apply(jdbc);
            jdbc.connection.commit();
            return result;
        });
    }

    /** Runs a step whose statements commit one by one, so a frozen process holds no lock. */
    static <R> R autoCommit(DataSource source, Dialect dialect, Step<Jdbc, R> step) {
        return borrow(source, dialect, true, step);
    }

    /** The network timeout also ends a commit that hangs, and never makes it look successful. */
    private static <R> R borrow(DataSource source, Dialect dialect, boolean autoCommit, Step<Jdbc, R> step) {
        try (Connection connection = source.getConnection()) {
            dialect.check(connection);
            boolean oldAutoCommit = connection.getAutoCommit();
            int oldTimeout = connection.getNetworkTimeout();
            prepare(connection, dialect, autoCommit, oldTimeout);
            R result;
            try {
                result = step.apply(new Jdbc(connection, STATEMENT_TIMEOUT_SECONDS));
            } catch (Throwable e) {
                try {
                    if (dialect.isReadOnly(e) || dialect.isReadOnly(e.getCause())) {
                        connection.abort(Runnable::run); // Only a new connection can reach a new primary.
                    } else if (!autoCommit) {
                        connection.rollback();
                    }
                    configure(connection, oldAutoCommit, oldTimeout);
                } catch (SQLException undo) {
                    e.addSuppressed(undo);
                }
                throw e;
            }
            configure(connection, oldAutoCommit, oldTimeout);
            return result;
        } catch (SQLException e) {
            throw dialect.translate(e);
        }
    }

    /** Turning auto-commit on commits, so the check comes first. */
    private static void prepare(Connection connection, Dialect dialect, boolean autoCommit, int oldTimeout)
            throws SQLException {
        connection.setNetworkTimeout(Runnable::run, NETWORK_TIMEOUT_MILLIS);
        try {
            BorrowedConnection.requireIdle(connection, dialect);
        } catch (KvonceException e) {
            connection.setNetworkTimeout(Runnable::run, oldTimeout); // Its owner continues to use it.
            throw e;
        }
        connection.setAutoCommit(autoCommit);
    }

    private static void configure(Connection connection, boolean autoCommit, int timeoutMillis) throws SQLException {
        connection.setNetworkTimeout(Runnable::run, timeoutMillis);
        connection.setAutoCommit(autoCommit);
    }

    void requireTransaction() throws SQLException {
        if (connection.getAutoCommit()) {
            throw KvonceException.invalid("the connection is not in a transaction; call setAutoCommit(false) first");
        }
    }

    /** Runs a statement that should not enter the driver's cache of prepared statements. */
    void execute(String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    int update(String sql, @Nullable Object... values) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(sql)) {
            return bind(statement, values).executeUpdate();
        }
    }

    <R> List<R> rows(String sql, Step<ResultSet, R> reader, @Nullable Object... values) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(sql);
                ResultSet rows = bind(statement, values).executeQuery()) {
            List<R> found = new ArrayList<>();
            while (rows.next()) {
                found.add(reader.apply(rows));
            }
            return found;
        }
    }

    <R> R row(String sql, Step<ResultSet, R> reader, @Nullable Object... values) throws SQLException {
        List<R> found = rows(sql, reader, values);
        if (found.isEmpty()) {
            throw new SQLException("a row disappeared while it was locked");
        }
        return found.get(0);
    }

    long number(String sql, @Nullable Object... values) throws SQLException {
        return row(sql, row -> row.getLong(1), values);
    }

    static byte[] bytes(ResultSet row, int column) throws SQLException {
        return Objects.requireNonNullElse(row.getBytes(column), Bytes.EMPTY);
    }

    private PreparedStatement bind(PreparedStatement statement, @Nullable Object[] values) throws SQLException {
        if (timeoutSeconds > 0) {
            statement.setQueryTimeout(timeoutSeconds);
        }
        for (int i = 0; i < values.length; i++) {
            statement.setObject(i + 1, values[i]);
        }
        return statement;
    }
}
