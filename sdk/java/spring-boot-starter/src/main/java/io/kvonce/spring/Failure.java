package io.kvonce.spring;

import io.kvonce.Action;
import io.kvonce.KvonceException;
import io.kvonce.NotSent;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.util.StringUtils;

/** A failed attempt, classified by what should happen next. */
final class Failure extends RuntimeException {
    static final String UNAVAILABLE = "UNAVAILABLE";
    static final String HANDLER_FAILED = "HANDLER_FAILED";
    static final String FOLLOW_UP_FAILED = "FOLLOW_UP_FAILED";
    private static final long serialVersionUID = 1L;
    private static final int MAX_CAUSES = 16;
    private static final int MAX_TRACE_CHARS = 2048;
    // Exceptions are matched by the names of their classes and superclasses, since most libraries are optional.
    private static final Set<String> OUTAGES = Set.of("SocketException", "SocketTimeoutException",
            "UnknownHostException", "HttpTimeoutException", "TimeoutException", "SSLException",
            "ResourceAccessException", "WebClientRequestException", "BadGateway", "ServiceUnavailable",
            "GatewayTimeout", "TooManyRequests", "CallNotPermittedException", "RetriableException",
            "RetryableException", "AmqpIOException", "AmqpTimeoutException", "CannotCreateTransactionException",
            "DataAccessResourceFailureException", "TransientDataAccessException", "RecoverableDataAccessException");
    private static final Set<String> CLUSTER_OUTAGES = Set.of(UNAVAILABLE, "LEASE_OVER");
    private static final Set<String> UNCONVERTIBLE =
            Set.of("ConversionException", "MessageConversionException", "MessagingException");
    private static final Set<String> REJECTIONS =
            Set.of("GiveUp", "AmqpRejectAndDontRequeueException", "ImmediateAcknowledgeAmqpException");

    enum Kind {
        /** Retry without limit. */
        WAIT,
        /** Wait for the longest delay, because each attempt in this outage makes a message uncertain. */
        THROTTLE,
        /** Probably an outage, but the message itself could cause it, so the patience has a limit. */
        SUSPECT,
        /** Retry up to the attempt limit. */
        COUNT,
        /** Dead-letter now. */
        REJECT,
        /** Stop the listener's containers. */
        HALT
    }

    final Kind kind;
    final String code;

    Failure(Kind kind, String code, String message, @Nullable Throwable cause) {
        super(message, cause, true, false);
        this.kind = kind;
        this.code = code;
    }

    static Failure waiting(String message, @Nullable Throwable cause) {
        return new Failure(Kind.WAIT, UNAVAILABLE, message, cause);
    }

    /** Rejects a malformed message, unless something like a schema registry was unreachable. */
    static Failure invalid(String message, @Nullable Throwable cause) {
        return new Failure(has(cause, OUTAGES) ? Kind.SUSPECT : Kind.REJECT, "INVALID_ARGUMENT", message, cause);
    }

    /** Classifies an exception from before the method's advice. */
    static Failure ofContainer(Throwable error) {
        // Spring has no exception class for a payload that matches no handler of a class-level listener.
        if (causes(error).anyMatch(
                cause -> String.valueOf(cause.getMessage()).matches("No (listener )?method found .*"))) {
            return invalid("no handler accepts the message", error);
        }
        return has(error, UNCONVERTIBLE) ? invalid("cannot convert the message", error) : ofHandler(error);
    }

    static Failure ofFollowUp(Throwable error) {
        return new Failure(Kind.REJECT, FOLLOW_UP_FAILED, "applied, follow-up failed", error);
    }

    static Failure ofHandler(Throwable error) {
        if (error instanceof Failure failure) {
            return failure;
        }
        Kind kind = Kind.COUNT;
        if (has(error, REJECTIONS)) {
            kind = Kind.REJECT;
        } else if (BrokerOutage.caused(error) || causes(error).anyMatch(
                cause -> cause instanceof RetryLater || cause instanceof NotSent notSent && !notSent.counts())) {
            kind = Kind.WAIT;
        } else if (has(error, OUTAGES) || causes(error).anyMatch(
                cause -> cause instanceof KvonceException call && CLUSTER_OUTAGES.contains(call.code()))) {
            kind = Kind.SUSPECT;
        }
        return new Failure(kind, HANDLER_FAILED, "the listener failed", error);
    }

    /** Classifies an error of the inbox itself. An unknown code waits, which loses nothing. */
    static Failure ofStore(KvonceException error) {
        Kind kind = error.stopped() ? Kind.WAIT : switch (error.code()) {
            case "CONFLICT", "DEAD", "UNCERTAIN" -> Kind.REJECT;
            case "INVALID_OPTION", "NOT_ALLOWED", "SPAN_TOO_SHORT" -> Kind.HALT;
            case HANDLER_FAILED -> Kind.COUNT;
            default -> error.action() == Action.DEAD_LETTER ? Kind.REJECT : Kind.WAIT;
        };
        return new Failure(kind, error.code(), error.getMessage(), error.getCause());
    }

    boolean isFollowUp() {
        return code.equals(FOLLOW_UP_FAILED);
    }

    /** Returns the application's exception without wrappers, or this failure if there is none. */
    Throwable original() {
        return unwrapped().findFirst().orElse(this);
    }

    private Stream<Throwable> unwrapped() {
        return causes(getCause()).filter(cause -> !(cause instanceof Failure)
                && !cause.getClass().getSimpleName().equals("ListenerExecutionFailedException"));
    }

    /** Returns the start of the original exception's stack trace. */
    String stackTrace() {
        StringWriter text = new StringWriter();
        original().printStackTrace(new PrintWriter(text));
        return StringUtils.truncate(text.toString(), MAX_TRACE_CHARS);
    }

    /** Returns one line with the message, the direct cause and the root cause. */
    String reason() {
        List<Throwable> chain = unwrapped().toList();
        StringBuilder text = new StringBuilder(getMessage());
        if (!chain.isEmpty()) {
            for (Throwable cause : List.of(chain.get(0), chain.get(chain.size() - 1))) {
                if (text.indexOf(Objects.requireNonNullElse(cause.getMessage(), cause.toString())) < 0) {
                    text.append(": ").append(cause);
                }
            }
        }
        return Letter.line(text.toString());
    }

    static Stream<Throwable> causes(@Nullable Throwable error) {
        return Stream.iterate(error, Objects::nonNull, Throwable::getCause).limit(MAX_CAUSES);
    }

    /** Returns the classes and superclasses of an exception and its causes. */
    static Stream<Class<?>> types(@Nullable Throwable error) {
        return causes(error)
                .flatMap(cause -> Stream.<Class<?>>iterate(cause.getClass(), Objects::nonNull, Class::getSuperclass));
    }

    private static boolean has(@Nullable Throwable error, Set<String> names) {
        return types(error).anyMatch(type -> names.contains(type.getSimpleName()));
    }
}
