package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLTimeoutException;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.Locale;
import org.jspecify.annotations.Nullable;

/** One call of the SQL inbox: it claims the message's row, runs the handler and finishes the row. */
final class SqlAttempt {
    static final int MAX_RESULT_BYTES = 1 << 20;
    private static final String ENDED = "the transaction ended or failed before the handler returned, so roll it back; "
            + "a handler must not commit, roll back, switch the schema or ignore an error of the database";

    private final SqlInbox inbox;
    private final Statements sql;
    private final Jdbc jdbc;
    private final Message message;
    private final byte[] id;
    private final byte[] token = Bytes.token();
    private boolean foundFinished;
    private @Nullable String database; // MySQL's current database at the time of the claim

    private record Row(byte[] token, String state, byte[] fingerprint, byte[] result) {
        /** An imported key has an empty fingerprint, which matches every message. */
        boolean matches(byte[] other) {
            return fingerprint.length == 0 || Arrays.equals(fingerprint, other);
        }

        /** Reports whether a message is the readmitted one, or the correction of a discarded one. */
        boolean admits(byte[] other) {
            if (state.equals("discarded")) {
                return !Arrays.equals(fingerprint, other);
            }
            return state.equals("released") && matches(other);
        }
    }

    SqlAttempt(SqlInbox inbox, Connection connection, Message message) {
        this.inbox = inbox;
        this.sql = inbox.sql;
        this.jdbc = new Jdbc(connection, 0);
        this.message = message;
        this.id = inbox.rowId(message.key);
        inbox.knowsRetention = true;
        try {
            jdbc.requireTransaction();
        } catch (SQLException e) {
            throw sql.dialect.translate(e);
        }
    }

    <T, E extends Throwable> Receipt<T> runInSavepoint(Serializer<T> serializer, SqlInbox.ResultHandler<T, E> handler)
            throws E {
        // Calls can nest, and MySQL would replace a savepoint of the same name.
        String savepoint = "SAVEPOINT kvonce_" + HexFormat.of().formatHex(token, 0, 8);
        try {
            jdbc.execute(savepoint);
        } catch (SQLException e) {
            throw sql.dialect.translate(e);
        }
        Receipt<T> receipt;
        try {
            receipt = run(serializer, handler);
        } catch (Throwable e) {
            close(savepoint, e);
            throw e;
        }
        close(savepoint, null);
        return receipt;
    }

    private void close(String savepoint, @Nullable Throwable failure) {
        try {
            // Undoing the claim of a finished message unlocks its row. MySQL must keep the confirmation.
            if (foundFinished ? sql.dialect != Dialect.MYSQL : failure != null) {
                jdbc.execute("ROLLBACK TO " + savepoint);
            }
            jdbc.execute("RELEASE " + savepoint);
        } catch (SQLException e) {
            if (failure instanceof Error || failure != null && sql.dialect.isTransient(failure)) {
                failure.addSuppressed(e); // A deadlock or an outage already implies that all is lost.
                return;
            }
            Throwable cause = failure == null ? e : failure;
            throw sql.dialect.isTransient(e)
                    ? KvonceException.unknown("UNAVAILABLE", "roll back the transaction: " + e.getMessage(), cause)
                    : KvonceException.unknown("HANDLER_FAILED", ENDED, cause);
        }
    }

    <T, E extends Throwable> Receipt<T> run(Serializer<T> serializer, SqlInbox.ResultHandler<T, E> handler) throws E {
        try {
            inbox.tables.checkOnce(jdbc);
            Row finished = claim();
            if (finished != null) {
                return replay(finished, serializer);
            }
            if (!advance()) {
                finish("stale", null);
                return new Receipt<>(Receipt.Status.STALE, null);
            }
        } catch (SQLException e) {
            throw sql.dialect.translate(e);
        }
        try {
            return complete(serializer, call(handler));
        } catch (Throwable e) {
            restoreDatabase(e);
            throw e;
        }
    }

    private <T, E extends Throwable> @Nullable T call(SqlInbox.ResultHandler<T, E> handler) throws E {
        try {
            return handler.handle(jdbc.connection());
        } catch (KvonceException | Declined e) {
            // The exception of a nested kvonce call must not be mistaken for this message's
            // outcome.
            throw KvonceException.notApplied("HANDLER_FAILED", "the handler failed: " + e, e);
        } catch (Verdict e) {
            e.markHandled();
            throw e;
        }
    }

    /** A handler's USE survives the rollback, so a retry would record its key in the other database. */
    private void restoreDatabase(Throwable failure) {
        try {
            if (database != null && !database.equals(jdbc.row("SELECT DATABASE()", row -> row.getString(1)))) {
                jdbc.execute("USE `" + database.replace("`", "``") + "`");
                jdbc.connection().setCatalog(database); // A driver may keep its own copy of the name.
            }
        } catch (SQLException e) {
            failure.addSuppressed(e);
        }
    }

    /** Makes the row pending with this call's token, or returns the row that prevents it. */
    private @Nullable Row claim() throws SQLException {
        byte[] fingerprint = message.fingerprint();
        Row row = upsert("claim", this::readClaim,
                id, inbox.consumer, message.key, fingerprint, token, inbox.retentionMillis);
        if (Arrays.equals(row.token, token)) {
            return null;
        }
        if (row.admits(fingerprint)) {
            jdbc.update(sql.get("reclaim"), fingerprint, token, inbox.retentionMillis, id);
            if (message.entity.length > 0) { // An uncertain attempt must not make its own message stale.
                jdbc.update(sql.get("reclaim_entity"), token, inbox.rowId(message.entity), row.token);
            }
            return null;
        }
        confirm(row);
        foundFinished = true;
        return row;
    }

    private Row readClaim(ResultSet row) throws SQLException {
        database = sql.dialect == Dialect.MYSQL ? row.getString(5) : null;
        return new Row(Jdbc.bytes(row, 1), row.getString(2), Jdbc.bytes(row, 3), Jdbc.bytes(row, 4));
    }

    /** Makes the caller's commit wait for replication. On PostgreSQL, the claim does that. */
    private void confirm(Row row) throws SQLException {
        if (sql.dialect == Dialect.MYSQL) {
            jdbc.update(sql.get("confirm"), token, id);
            if (!row.state.equals("done") && !row.state.equals("stale")) {
                jdbc.update(sql.get("confirm"), row.token, id); // A readmitted row needs its token.
            }
        }
    }

    private <T> Receipt<T> replay(Row row, Serializer<T> serializer) {
        if (!row.matches(message.fingerprint())) {
            throw rejected("CONFLICT", "a different message has the same key");
        }
        return switch (row.state) {
            case "done" -> new Receipt<>(Receipt.Status.DUPLICATE, Results.decode(serializer, row.result, true));
            case "stale" -> new Receipt<>(Receipt.Status.STALE, null);
            case "dead" ->
                throw rejected("DEAD", "the message was rejected permanently: " + new String(row.result, UTF_8));
            case "discarded" -> throw rejected("DEAD",
                    "an operator has discarded the message; a correction needs another fingerprint");
            default -> throw KvonceException.unknown(
                    "UNCERTAIN", "a handler committed before it finished, so the message may be partly applied", null);
        };
    }

    /** Locks the message's entity and advances its sequence. Returns false if the message is stale. */
    private boolean advance() throws SQLException {
        if (message.entity.length == 0) {
            return true;
        }
        String sequence = String.format(Locale.ROOT, "%020d", message.sequence);
        return Arrays.equals(token, upsert("advance", row -> Jdbc.bytes(row, 1), inbox.rowId(message.entity),
                inbox.consumer, message.entity, sequence, token, 2 * inbox.retentionMillis));
    }

    private <T> Receipt<T> complete(Serializer<T> serializer, @Nullable T value) {
        byte[] stored = encode(serializer, value);
        T result;
        try {
            result = serializer.decode(stored); // as a duplicate will see it
        } catch (IOException | RuntimeException e) {
            throw cannotStore(e);
        }
        finish("done", stored);
        return new Receipt<>(Receipt.Status.APPLIED, result);
    }

    /** Returns the stored form of a result, or throws if it has none within the limit. */
    static <T> byte[] encode(Serializer<T> serializer, @Nullable T value) {
        byte[] stored;
        try {
            stored = Results.encode(serializer, value);
        } catch (IOException | RuntimeException e) {
            throw cannotStore(e);
        }
        if (stored.length > MAX_RESULT_BYTES) {
            throw KvonceException.notApplied("RESULT_TOO_LARGE",
                    "the result has " + stored.length + " bytes, but the limit is " + MAX_RESULT_BYTES, null);
        }
        return stored;
    }

    private static KvonceException cannotStore(Exception cause) {
        return KvonceException.notApplied(
                "RESULT_NOT_JSON", "the result cannot be stored: " + cause.getMessage(), cause);
    }

    /** Finds no row if the handler has lost the transaction in which the row was claimed. */
    private void finish(String state, byte @Nullable [] result) {
        try {
            if (jdbc.update(sql.get("finish"), state, result, id, token) != 1) {
                throw KvonceException.unknown("HANDLER_FAILED", ENDED, null);
            }
        } catch (SQLException e) {
            boolean aborted = "25P02".equals(e.getSQLState());
            throw aborted ? KvonceException.notApplied("HANDLER_FAILED", ENDED, e) : sql.dialect.translate(e);
        }
    }

    /** Writes and locks the row whose ID is the first value, and reads it back. */
    private <R> R upsert(String name, Jdbc.Step<ResultSet, R> reader, Object... values) throws SQLException {
        Jdbc limited = new Jdbc(jdbc.connection(), inbox.claimSeconds);
        try {
            if (sql.dialect != Dialect.MYSQL) {
                return limited.row(sql.get(name), reader, values);
            }
            limited.update(sql.get(name), values);
            return jdbc.row(sql.get(name + "_read"), reader, values[0]);
        } catch (SQLException e) {
            boolean busy = sql.dialect == Dialect.SQLITE && e.getErrorCode() == 5;
            if (busy || e instanceof SQLTimeoutException || "57014".equals(e.getSQLState())) {
                throw KvonceException.notApplied("IN_PROGRESS", "another transaction holds a lock; retry later", e);
            }
            throw e;
        }
    }

    private static KvonceException rejected(String code, String text) {
        return new KvonceException(code, Outcome.NOT_APPLIED, Action.DEAD_LETTER, text, null);
    }
}
