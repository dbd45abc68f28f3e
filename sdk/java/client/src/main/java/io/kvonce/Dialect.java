package io.kvonce;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTransientConnectionException;
import java.util.Objects;
import java.util.Set;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/** A kind of database, and the meaning of its errors. */
public enum Dialect {
    /** PostgreSQL 11 or later. */
    POSTGRES("^(28...|42501)$", "^(42...|3D000|3F000|26000)$", "^(40...|53...|57P0.|55P03|25006)$"),
    /** MySQL 8.0, MariaDB 10.6 or later. */
    MYSQL("^(1044|1045|1142|1143|1227|1370|1698)$", "^(1046|1049|1054|1064|1146|1305|1665)$",
            "^(1020|1205|1213|3572|3101|1021|1040|1114|1053|1927|1290|1792|1836)$"),
    /** SQLite 3.35 or later. */
    SQLITE("readonly database|not authorized", "no such |has no column|syntax error|not a database",
            "database (table )?is locked|disk is full|disk I/O error");

    private static final int MAX_CAUSES = 32; // A chain of causes can have a cycle.

    private final Pattern denied;
    private final Pattern misconfigured;
    private final Pattern temporary;

    Dialect(String denied, String misconfigured, String temporary) {
        this.denied = Pattern.compile(denied);
        this.misconfigured = Pattern.compile(misconfigured);
        this.temporary = Pattern.compile(temporary);
    }

    /** Returns the dialect of a connection's database. */
    public static Dialect of(Connection connection) throws SQLException {
        String product = connection.getMetaData().getDatabaseProductName();
        return switch (product) {
            case "PostgreSQL" -> POSTGRES;
            case "MySQL", "MariaDB" -> MYSQL;
            case "SQLite" -> SQLITE;
            default -> throw KvonceException.misconfigured(
                    product + " is not supported; use PostgreSQL, MySQL, MariaDB or SQLite");
        };
    }

    /**
     * Returns whether an exception or one of its causes is due to the state of the database or to
     * other transactions, as in an outage or a deadlock. It should not count against a message.
     */
    public boolean isTransient(Throwable error) {
        return Stream.iterate(error, Objects::nonNull, Throwable::getCause).limit(MAX_CAUSES)
                .anyMatch(cause -> cause instanceof SQLException e && (isConnectionError(e) || matches(temporary, e)));
    }

    /** Converts an error to {@code NOT_ALLOWED}, {@code INVALID_OPTION} or {@code UNAVAILABLE}. */
    public KvonceException translate(SQLException error) {
        return translate(error, "check the tables and their permissions");
    }

    void check(Connection connection) throws SQLException {
        Dialect actual = of(connection);
        if (actual != this) {
            throw KvonceException.misconfigured("the database needs the dialect " + actual + ", not " + this);
        }
    }

    KvonceException translate(SQLException error, String remedy) {
        if (!matches(denied, error) && !matches(misconfigured, error)) {
            return KvonceException.notApplied("UNAVAILABLE", "the database failed: " + error.getMessage(), error);
        }
        boolean pooled = "42P05".equals(error.getSQLState()) || "26000".equals(error.getSQLState());
        String advice = pooled ? "behind a pooler such as PgBouncer, add prepareThreshold=0 to the JDBC URL" : remedy;
        String code = matches(denied, error) ? "NOT_ALLOWED" : "INVALID_OPTION";
        return KvonceException.notApplied(code, advice + ": " + error.getMessage(), error);
    }

    /** Reports whether the error comes from a server that accepts no writes, such as a standby. */
    public boolean isReadOnly(@Nullable Throwable error) {
        return error instanceof SQLException e && ("25006".equals(e.getSQLState())
                || this == MYSQL && Set.of(1290, 1792, 1836).contains(e.getErrorCode()));
    }

    private static boolean isConnectionError(SQLException e) {
        // MariaDB's driver uses the connection exceptions for unrelated errors too, which have a number.
        return String.valueOf(e.getSQLState()).startsWith("08")
                || e instanceof SQLTransientConnectionException && e.getErrorCode() <= 0;
    }

    private boolean matches(Pattern pattern, SQLException e) {
        Object text = switch (this) {
            case POSTGRES -> e.getSQLState();
            case MYSQL -> e.getErrorCode();
            case SQLITE -> e.getMessage();
        };
        return pattern.matcher(String.valueOf(text)).find();
    }
}
