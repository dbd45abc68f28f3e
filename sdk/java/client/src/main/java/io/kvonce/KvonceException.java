package io.kvonce;

import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/** A failed call. Check {@link #outcome} first: it determines whether and how to retry. */
public final class KvonceException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private final String code;
    private final Outcome outcome;
    private final Action action;

    // These are set before the exception is thrown to the caller.
    int status;
    boolean stopped;
    long limit; // that the request exceeded, or 0
    Duration retryAfter = Duration.ZERO;
    @Nullable String idempotencyKey;
    byte @Nullable [] key;
    transient @Nullable SessionWrite write;

    /** Creates an exception, as an integration or a test double may need to. */
    public KvonceException(String code, Outcome outcome, Action action, String message, @Nullable Throwable cause) {
        super(message, cause);
        this.code = code;
        this.outcome = outcome;
        this.action = action;
    }

    static KvonceException notApplied(String code, String message, @Nullable Throwable cause) {
        return new KvonceException(code, Outcome.NOT_APPLIED, Action.RETRY, message, cause);
    }

    static KvonceException unknown(String code, String message, @Nullable Throwable cause) {
        return new KvonceException(code, Outcome.UNKNOWN, Action.RETRY, message, cause);
    }

    /** Reports a wait that ended before the request was sent, and leaves the thread interrupted. */
    static KvonceException notSent(InterruptedException cause) {
        Thread.currentThread().interrupt();
        return notApplied("NOT_SENT", "the thread was interrupted", cause);
    }

    static KvonceException invalid(String message) {
        return notApplied("INVALID_ARGUMENT", message, null);
    }

    static KvonceException misconfigured(String message) {
        return notApplied("INVALID_OPTION", message, null);
    }

    /** Returns the reason, such as {@code CONFLICT}. The error reference lists all codes. */
    public String code() {
        return code;
    }

    /** Returns whether the call took effect. */
    public Outcome outcome() {
        return outcome;
    }

    /** Returns what to do with the message for which the call failed. */
    public Action action() {
        return action;
    }

    /** Returns the HTTP status, or 0 if there was no response. */
    public int status() {
        return status;
    }

    /** Returns whether an operator has stopped the message. */
    public boolean stopped() {
        return stopped;
    }

    /** Returns how long the cluster suggests waiting, or zero. */
    public Duration retryAfter() {
        return retryAfter;
    }

    /**
     * Returns the key with which any process can repeat a client's write. Pass it unchanged to
     * {@link Client#withIdempotencyKey}: it may have a character that is not ASCII. It is null for a
     * transaction that only read, a session's write and any other call.
     */
    public @Nullable String idempotencyKey() {
        return idempotencyKey;
    }

    /**
     * Returns the key at which a transaction failed, or null if the cluster reported none. The message
     * omits it, because that can reach operators who may not read the key.
     */
    public byte @Nullable [] key() {
        return key == null ? null : key.clone();
    }

    boolean is(String... codes) {
        return List.of(codes).contains(code);
    }

    boolean hasStatus(int... statuses) {
        return IntStream.of(statuses).anyMatch(each -> each == status);
    }

    /** Returns a copy with another outcome, and a prefix to its message. */
    KvonceException restate(Outcome newOutcome, String prefix) {
        KvonceException copy = new KvonceException(code, newOutcome, action, prefix + detail(), getCause());
        copy.retryAfter = retryAfter;
        copy.key = key;
        return copy.withStatus(status);
    }

    KvonceException withStatus(int httpStatus) {
        status = httpStatus;
        return this;
    }

    KvonceException withIdempotencyKey(String repeatKey) {
        idempotencyKey = repeatKey;
        return this;
    }

    String detail() {
        return super.getMessage();
    }

    @Override
    public String getMessage() {
        String suffix = idempotencyKey == null ? "" : ", idempotency key " + idempotencyKey;
        return detail() + " (" + code + ", outcome " + outcome.name().toLowerCase(Locale.ROOT) + suffix + ")";
    }
}
