package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/**
 * One consumer's message keys, in tables of your own database. It needs no cluster.
 *
 * <p>An inbox is immutable and holds no connection, so threads can share it. If one of its own
 * statements fails, it throws a {@link KvonceException} whose cause is the driver's exception.
 */
public final class SqlInbox {
    private static final List<String> TABLES = List.of("messages", "entities", "failures");
    private static final int MAX_REASON_CHARS = 512;

    final Statements sql;
    final Schema tables;
    final byte[] consumer;
    final long retentionMillis;
    /** False for an inbox that was given no retention and handles no messages, which may be only a cleanup job. */
    volatile boolean knowsRetention;
    final int claimSeconds;

    /** Applies a message. It must not commit, roll back or ignore an error of the database. */
    @FunctionalInterface
    public interface Handler<E extends Throwable> {
        /** Makes the message's changes on the given connection. */
        void handle(Connection connection) throws E;
    }

    /** A {@link Handler} with a result, which is stored for duplicates. */
    @FunctionalInterface
    public interface ResultHandler<T, E extends Throwable> {
        /** Makes the message's changes on the given connection. */
        @Nullable T handle(Connection connection) throws E;
    }

    private SqlInbox(Statements sql, byte[] consumer, long retentionMillis, boolean knowsRetention, int claimSeconds) {
        this.sql = sql;
        this.tables = new Schema(sql, TABLES, consumer);
        this.consumer = consumer;
        this.retentionMillis = retentionMillis;
        this.knowsRetention = knowsRetention;
        this.claimSeconds = claimSeconds;
    }

    /** Returns the inbox of a consumer: the name that all processes which handle the same messages share. */
    public static SqlInbox of(Dialect dialect, String consumer) {
        byte[] name = Bytes.sized("consumer", Bytes.utf8("consumer", consumer), 1024);
        return new SqlInbox(load(dialect, "kvonce_inbox", null), name, Duration.ofDays(14).toMillis(), false, 0);
    }

    private static Statements load(Dialect dialect, String prefix, @Nullable String schema) {
        return new Statements("inbox", dialect, prefix, schema, "statements", "worker");
    }

    /** Returns a copy whose table names start with a prefix other than {@code kvonce_inbox}. */
    public SqlInbox withTablePrefix(String prefix) {
        Statements renamed = load(sql.dialect, prefix, sql.schemaName);
        return new SqlInbox(renamed, consumer, retentionMillis, knowsRetention, claimSeconds);
    }

    /**
     * Returns a copy whose tables are in this PostgreSQL schema or MySQL database. With null, the
     * default, each connection chooses, so tenants have separate keys. The copy's calls fail with
     * {@code INVALID_OPTION} while the consumer's keys exist only in another schema.
     */
    public SqlInbox withSchema(@Nullable String schema) {
        Statements renamed = load(sql.dialect, sql.prefix, schema);
        return new SqlInbox(renamed, consumer, retentionMillis, knowsRetention, claimSeconds);
    }

    /** Returns a copy that retains keys this long instead of 14 days, and sequences twice as long. */
    public SqlInbox withRetention(Duration retention) {
        return new SqlInbox(sql, consumer, Durations.millis("retention", retention), true, claimSeconds);
    }

    /**
     * Returns a copy that fails with {@code IN_PROGRESS} if another transaction holds the message or
     * its entity for this long, rounded up to seconds. By default, the database's limit applies.
     */
    public SqlInbox withClaimTimeout(Duration timeout) {
        long seconds = (Durations.millis("claim timeout", timeout) + 999) / 1000;
        int limited = (int) Math.min(seconds, Integer.MAX_VALUE / 1000);
        return new SqlInbox(sql, consumer, retentionMillis, knowsRetention, limited);
    }

    /** Returns the statements that create the tables, for a migration tool. They can be repeated. */
    public String schema() {
        return sql.schema;
    }

    /** Creates the tables unless they exist. Several processes may call it at the same time. */
    public void createSchema(DataSource source) {
        tables.create(source);
    }

    /** Checks the dialect, the tables and the permissions. Otherwise, the first use does so. */
    public void check(DataSource source) {
        tables.check(source);
    }

    /**
     * Runs the handler in the connection's open transaction, unless the message's key is recorded.
     *
     * <p>The key and the handler's changes share a savepoint, so an exception rolls back both. The
     * call never commits or retries. Acknowledge or dead-letter the message only after your commit
     * succeeds, even if the handler did not run: that commit waits for any synchronous replica.
     *
     * @throws E what the handler throws. A {@code KvonceException} concerns another call, so it
     *     becomes the cause of {@code HANDLER_FAILED}.
     * @throws KvonceException with {@code CONFLICT}, {@code DEAD} or {@code UNCERTAIN} if the
     *     message's record prevents it from running
     */
    public <E extends Throwable> Receipt<Void> once(Connection connection, Message message, Handler<E> handler)
            throws E {
        return once(connection, message, Results.NONE, withoutResult(handler));
    }

    /** Like {@link #once(Connection, Message, Handler)}, and stores a result of up to 1 MiB. */
    public <T, E extends Throwable> Receipt<T> once(
            Connection connection, Message message, Serializer<T> serializer, ResultHandler<T, E> handler) throws E {
        return new SqlAttempt(this, connection, message).runInSavepoint(serializer, handler);
    }

    /**
     * Like {@link #once(Connection, Message, Handler)}, but two round trips faster. After an
     * exception, the caller <b>must roll back the whole transaction</b>, or the message becomes
     * uncertain. Only {@code CONFLICT}, {@code DEAD} and {@code UNCERTAIN} allow a commit.
     */
    public <E extends Throwable> Receipt<Void> onceWithoutSavepoint(
            Connection connection, Message message, Handler<E> handler) throws E {
        return onceWithoutSavepoint(connection, message, Results.NONE, withoutResult(handler));
    }

    /** Like {@link #onceWithoutSavepoint(Connection, Message, Handler)}, and stores a result of up to 1 MiB. */
    public <T, E extends Throwable> Receipt<T> onceWithoutSavepoint(
            Connection connection, Message message, Serializer<T> serializer, ResultHandler<T, E> handler) throws E {
        return new SqlAttempt(this, connection, message).run(serializer, handler);
    }

    /**
     * Replaces the result of an applied message in the connection's transaction, if its stored bytes
     * are those of the expected result. Later duplicates get the replacement.
     */
    public <T> void replaceResult(Connection connection, Message message, Serializer<T> serializer,
            @Nullable T expected, @Nullable T replacement) {
        try {
            replaceResult(new Jdbc(connection, 0), message, serializer, expected, replacement);
        } catch (SQLException e) {
            throw sql.dialect.translate(e);
        }
    }

    /** Like {@link #replaceResult(Connection, Message, Serializer, Object, Object)}, in a transaction of its own. */
    public <T> void replaceResult(DataSource source, Message message, Serializer<T> serializer,
            @Nullable T expected, @Nullable T replacement) {
        Jdbc.transact(source, sql.dialect, jdbc -> replaceResult(jdbc, message, serializer, expected, replacement));
    }

    private <T> int replaceResult(Jdbc jdbc, Message message, Serializer<T> serializer,
            @Nullable T expected, @Nullable T replacement) throws SQLException {
        byte[] oldResult = SqlAttempt.encode(serializer, expected);
        byte[] newResult = SqlAttempt.encode(serializer, replacement);
        return jdbc.update(sql.get("replace_result"), newResult, rowId(message.key), oldResult);
    }

    private static <E extends Throwable> ResultHandler<Void, E> withoutResult(Handler<E> handler) {
        return connection -> {
            handler.handle(connection);
            return null;
        };
    }

    /**
     * Records keys as done with a null result, so that a message with one of them is a duplicate
     * whatever its body. It commits each batch and only extends the retention of finished keys, so
     * repeat it after an error.
     *
     * @param keys strings or byte arrays, as for {@link Message#of}. For a stream, pass {@code stream::iterator}.
     *     A string that looks like a misread line is rejected.
     */
    public <K> ImportReport<K> importKeys(DataSource source, Iterable<K> keys) {
        return importKeys(source, keys, Results.NONE, null);
    }

    /** Like {@link #importKeys(DataSource, Iterable)}, with the result that each key's duplicates get. */
    public <K, T> ImportReport<K> importKeys(
            DataSource source, Iterable<K> keys, Serializer<T> serializer, @Nullable T result) {
        return new SqlImport<K>(this, source, serializer, result).run(keys);
    }

    /**
     * Returns whether a dead letter can be delivered again without the risk of applying it twice: it
     * is within the retention, or has a row that is not about to expire.
     *
     * @param age how long ago the message's key may first have been used
     */
    public boolean canReplay(DataSource source, Message message, Duration age) {
        return age.compareTo(Duration.ofMillis(retentionMillis)) < 0 || Jdbc.transact(source, sql.dialect,
                jdbc -> jdbc.number(sql.get("count_retained"), rowId(message.key), retentionMillis / 2) > 0);
    }

    /**
     * Retains the sequence of the message's entity, if it has one, forever. Call it before you
     * dead-letter the message, so that a late replay cannot overwrite a newer message.
     */
    public void pinEntity(DataSource source, Message message) {
        if (message.entity.length > 0) { // The empty sequence is below all others.
            Object[] values = {rowId(message.entity), consumer, message.entity, "", Bytes.token(), 1L << 62};
            Jdbc.transact(source, sql.dialect, jdbc -> sql.dialect == Dialect.MYSQL
                    ? jdbc.update(sql.get("advance"), values) : jdbc.row(sql.get("advance"), row -> 1, values));
        }
    }

    /**
     * Records a failed attempt in a transaction of its own, and returns how many the message has had
     * in all processes. The count never decides whether a message is applied.
     */
    public long countFailure(DataSource source, Message message, String reason) {
        byte[] id = rowId(message.key);
        Object[] values = {id, consumer, message.key, retentionMillis};
        byte[] text = reason.substring(0, Math.min(reason.length(), MAX_REASON_CHARS)).getBytes(UTF_8);
        return Jdbc.transact(source, sql.dialect, jdbc -> {
            boolean returns = !sql.has("lock_failures_read");
            if (!returns) {
                jdbc.update(sql.get("lock_failures"), values);
            }
            long earlier = returns
                    ? jdbc.number(sql.get("lock_failures"), values) : jdbc.number(sql.get("lock_failures_read"), id);
            jdbc.update(sql.get("count_failure"), text, id);
            return earlier + 1;
        });
    }

    /** Deletes the count of {@link #countFailure}, which otherwise expires with the retention. */
    public void forgetFailures(DataSource source, Message message) {
        Jdbc.transact(source, sql.dialect, jdbc -> jdbc.update(sql.get("delete_failures"), rowId(message.key)));
    }

    /** A hash compares byte for byte under every collation, and fits into every index. */
    byte[] rowId(byte[] name) {
        return Bytes.sha256(ByteBuffer.allocate(8 + consumer.length + name.length)
                .putInt(consumer.length).put(consumer).putInt(name.length).put(name).array());
    }

    /**
     * Deletes the expired rows of all consumers in small transactions, and returns their number.
     * Call it regularly, from any number of processes. An interrupt ends it early.
     */
    public long cleanup(DataSource source) {
        boolean citus = Jdbc.transact(source, sql.dialect, jdbc -> {
            tables.checkOnce(jdbc);
            return tables.askCitus(jdbc, "is_distributed");
        });
        List<RetentionRaise> raises = Jdbc.transact(source, sql.dialect, jdbc -> RetentionRaise.update(jdbc, this));
        return TABLES.stream().mapToLong(table -> new SqlCleanup(source, sql, table, citus, raises).run()).sum();
    }
}
