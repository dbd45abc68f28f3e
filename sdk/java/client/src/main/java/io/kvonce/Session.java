package io.kvonce;

import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * A registration of its own, which can hold ephemeral keys. Get one from {@link Client#session()} and
 * share it between threads. It registers on first use, and again after it has expired.
 *
 * <p>If a write's outcome is {@code UNKNOWN}, pass its exception to {@link #resolve}. Repeating the
 * call would be a second write.
 */
public final class Session implements AutoCloseable {
    private final Registrar registrar;
    private final long timeoutMillis;

    /**
     * Whether the conditions held, and one result for each operation that ran.
     *
     * @param lifetime that of the ephemeral keys that the transaction set, or null if it set none
     */
    public record Result(boolean succeeded, List<Op.Result> results, long revision, @Nullable Lifetime lifetime) {}

    Session(Registrar registrar, long timeoutMillis) {
        this.registrar = registrar;
        this.timeoutMillis = timeoutMillis;
    }

    /** Returns a view of this session with another timeout. Closing either closes both. */
    public Session withTimeout(Duration timeout) {
        return new Session(registrar, Durations.millis("timeout", timeout));
    }

    /** Sets a key that never expires, and returns the revision. */
    public long put(String key, String value) {
        return txn(Txn.of(Op.put(key, value))).revision();
    }

    /** Sets a key, which expires if it has a TTL, and returns the revision. */
    public long put(byte[] key, byte[] value, @Nullable Duration ttl) {
        return txn(Txn.of(Op.put(key, value, ttl))).revision();
    }

    /** Sets a key that the cluster deletes when the session closes or expires. */
    public Lifetime putEphemeral(String key, String value) {
        return putEphemeral(Bytes.utf8("key", key), Bytes.utf8("value", value));
    }

    /** Sets a binary key that the cluster deletes when the session closes or expires. */
    public Lifetime putEphemeral(byte[] key, byte[] value) {
        return Objects.requireNonNull(txn(Txn.of(Op.putEphemeral(key, value))).lifetime());
    }

    /** Applies {@link Op#putKeepTtl(String, String)}, and returns the revision. */
    public long putKeepTtl(String key, String value) {
        return txn(Txn.of(Op.putKeepTtl(key, value))).revision();
    }

    /** Like {@link #putKeepTtl(String, String)}, for a binary key. */
    public long putKeepTtl(byte[] key, byte[] value) {
        return txn(Txn.of(Op.putKeepTtl(key, value))).revision();
    }

    /** Like {@link Client#refresh(String, Duration)}. */
    public void refresh(String key, Duration ttl) {
        refresh(Bytes.utf8("key", key), ttl);
    }

    /** Like {@link #refresh(String, Duration)}, for a binary key. */
    public void refresh(byte[] key, Duration ttl) {
        txn(Txn.of(Op.refresh(key, ttl))).results().get(0).checkRefreshed();
    }

    /** Deletes a key if it exists, and returns the revision. */
    public long delete(String key) {
        return delete(Bytes.utf8("key", key));
    }

    /** Deletes a binary key if it exists, and returns the revision. */
    public long delete(byte[] key) {
        return txn(Txn.of(Op.delete(key))).revision();
    }

    /** Adds to a counter, which starts at 0, and returns the sum. */
    public long increment(String key, long by) {
        return increment(Bytes.utf8("key", key), by, null);
    }

    /** Adds to a counter and returns the sum. A sum below the minimum fails with {@code BELOW_MIN}. */
    public long increment(byte[] key, long by, @Nullable Long min) {
        return txn(Txn.of(Op.increment(key, by, min))).results().get(0).number();
    }

    /** Sets a key if it has the expected value, or is absent for null. Returns whether it did. */
    public boolean compareAndSwap(String key, @Nullable String expected, String value) {
        byte[] old = expected == null ? null : Bytes.utf8("expected", expected);
        return compareAndSwap(Bytes.utf8("key", key), old, Bytes.utf8("value", value), null);
    }

    /** Like {@link #compareAndSwap(String, String, String)}, with an optional TTL. */
    public boolean compareAndSwap(byte[] key, byte @Nullable [] expected, byte[] value, @Nullable Duration ttl) {
        return txn(Txn.expecting(key, expected).then(Op.put(key, value, ttl))).succeeded();
    }

    /** Runs a transaction. A failed condition is not an error, so check {@code succeeded}. */
    public Result txn(Txn txn) {
        return registrar.write(txn, Durations.now() + timeoutMillis);
    }

    /**
     * Makes the outcome final for the write that threw this exception or one of its causes. It returns
     * the write's result as a transaction, or throws its error. The code {@code CANCELLED} means that
     * the write will never be applied. While the cluster is unreachable, the outcome stays
     * {@code UNKNOWN}, and you can call this method again.
     */
    public Result resolve(Throwable error) {
        Set<Throwable> seen = new HashSet<>();
        for (Throwable cause = error; cause != null && seen.add(cause); cause = cause.getCause()) {
            if (cause instanceof KvonceException e && e.write != null) {
                return e.write.resolve(Durations.now() + timeoutMillis);
            }
        }
        // The exception may have replaced one that is, so the caller must not repeat the write.
        boolean notApplied = error instanceof KvonceException e && e.outcome() == Outcome.NOT_APPLIED;
        throw new KvonceException("INVALID_ARGUMENT", notApplied ? Outcome.NOT_APPLIED : Outcome.UNKNOWN,
                Action.RETRY, "the exception is not from a session's write", error);
    }

    /** Rejects new writes and deletes the ephemeral keys. If that fails, they expire. */
    @Override
    public void close() {
        registrar.close(timeoutMillis);
    }
}
