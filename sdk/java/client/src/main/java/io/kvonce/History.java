package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.ConnectException;
import java.net.http.HttpResponse;
import java.security.cert.CertificateException;
import java.time.Duration;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import javax.net.ssl.SSLException;
import org.jspecify.annotations.Nullable;

/** What the attempts of one call have shown, which determines the outcome of its error. */
final class History<T> {
    private static final Pattern TLS_REQUIRED =
            Pattern.compile("This port requires HTTPS|HTTP request to an HTTPS server");
    private static final Pattern TLS_REJECTED = Pattern.compile("certificate|unknown_ca|protocol_version|plaintext");
    /** A node of version 0.11.0 reports what it does not know as INVALID_ARGUMENT, with one of these texts. */
    private static final Pattern UNKNOWN_COMMAND_OF_0_11_0 = Pattern.compile(
            "has an unknown field \".*\"; valid fields: |^unknown query parameter \"| of an unknown kind$");
    private static final String TOO_OLD =
            "a node is too old for this operation; upgrade all nodes, and remove any limit on the feature level";

    /** The endpoints that would fail in the same way again. */
    final Set<String> unusable = new HashSet<>();
    long delayLimit = 500;
    boolean maybeApplied;
    /** Whether a node ended the call with an error. */
    boolean rejected;
    /** Whether the cluster's log decided that error. */
    boolean rejectedByLog;
    /** The error of an attempt that found no space for its response, or null. */
    @Nullable KvonceException fullResponseQuota;

    private final Request<T> request;
    private final Map<String, String> failures = new LinkedHashMap<>();
    private @Nullable KvonceException problem; // the last error from a node
    private String code = "UNAVAILABLE"; // for a call that got no response from a node
    private int status;
    private @Nullable Throwable cause;

    History(Request<T> request) {
        this.request = request;
    }

    /** Returns the call's result, throws its error, or returns null if it must be retried. */
    @Nullable T judge(String url, HttpResponse<byte[]> response) {
        status = response.statusCode();
        KvonceException error;
        try {
            if (status / 100 == 2) {
                return request.parse.apply(response);
            }
            error = readProblem(Json.parse(response.body())).withStatus(status);
        } catch (IllegalArgumentException e) {
            noteForeign(url, response);
            return null;
        }
        if (request.kind == Request.Kind.SEQUENCED) {
            error = keepIfDecided(error, response);
        }
        if (error.is("ANSWERS_FULL")) {
            fullResponseQuota = error;
        }
        if (isTemporary(error)) {
            problem = error;
            // A failover takes tens of milliseconds, so Retry-After only sets where the backoff ends.
            delayLimit = Math.max(delayLimit, error.retryAfter.toMillis());
            note(url, error.detail(), error.outcome() == Outcome.UNKNOWN);
            return null;
        }
        rejected = true;
        rejectedByLog = isFromLog(response);
        throw qualify(error);
    }

    private boolean isTemporary(KvonceException error) {
        return switch (error.code()) {
            // With 503, it means that an operator paused the consumer, which outlasts any timeout.
            case "INBOX_FULL" -> false;
            // It ends when a session acknowledges its earlier responses, or the write is cancelled.
            case "ANSWERS_FULL" -> true;
            case "WRONG_CLUSTER" -> error.hasStatus(503, 504) && !request.endsInAnotherCluster;
            default -> error.hasStatus(503, 504);
        };
    }

    /** Keeps an outcome that the log has decided. Any other rejection holds only for its attempt. */
    private static KvonceException keepIfDecided(KvonceException error, HttpResponse<byte[]> response) {
        // A restored cluster runs nothing for the old one's clients.
        boolean refused = error.is("WRONG_CLUSTER") || error.outcome() != Outcome.UNKNOWN && !isFromLog(response);
        return refused ? error.restate(Outcome.REFUSED, "") : error;
    }

    static boolean isFromLog(HttpResponse<byte[]> response) {
        return response.headers().firstValue("Kvonce-Index").isPresent();
    }

    /** Makes the outcome unknown if an earlier attempt may have been applied despite the error. */
    KvonceException qualify(KvonceException error) {
        if (maybeApplied && !holdsForEveryAttempt(error)) {
            String text = "an earlier attempt may have been applied, and its retry failed: " + error.detail();
            KvonceException unknown = KvonceException.unknown(error.code(), text, error.getCause());
            unknown.key = error.key;
            unknown.limit = error.limit;
            return unknown.withStatus(error.status);
        }
        return error;
    }

    private boolean holdsForEveryAttempt(KvonceException error) {
        return switch (request.kind) {
            case PROCESS -> error.is("CONFLICT", "DEAD", "STALE", "UNCERTAIN"); // A rejected txn records nothing.
            case INBOX -> status == 409 || status == 412 || status == 422;
            case READ, WRITE, SEQUENCED ->
                (error.outcome() == Outcome.APPLIED || error.outcome() == Outcome.NOT_APPLIED)
                    && status != 401 && status != 403 && status != 503;
        };
    }

    void noteFailure(String url, Throwable failure) {
        cause = failure;
        for (Throwable e = failure; e != null; e = e.getCause()) {
            if (e instanceof CertificateException
                    || e instanceof SSLException && TLS_REJECTED.matcher(String.valueOf(e.getMessage())).find()) {
                code = "TLS_FAILED";
                unusable.add(url);
                note(url, "the TLS handshake failed; check the certificates and the scheme: " + e.getMessage(), false);
                return;
            }
        }
        note(url, failure.toString(), !(failure instanceof ConnectException));
    }

    /** Notes a response from a proxy or another server, which may have forwarded the request. */
    private void noteForeign(String url, HttpResponse<byte[]> response) {
        code = "UNEXPECTED_RESPONSE";
        if (status >= 300 && status < 500 && status != 408 && status != 429) {
            unusable.add(url);
        }
        if (status == 400 && TLS_REQUIRED.matcher(new String(response.body(), UTF_8)).find()) {
            note(url, "the node requires TLS; use https://", false);
        } else { // The body is not quoted, because an error page may echo the Authorization header.
            note(url, "HTTP " + status + " with a body that is not a kvonce response", true);
        }
    }

    private void note(String url, String text, boolean maybeSent) {
        failures.put(url, Proxies.describeRoute(url) + ": " + text);
        maybeApplied |= maybeSent && request.kind != Request.Kind.READ;
    }

    KvonceException cancelled() {
        String text = "the thread was interrupted";
        return maybeApplied ? KvonceException.unknown("UNANSWERED", text, null)
                : new KvonceException("NOT_SENT", request.unsentOutcome, Action.RETRY, text, null).withStatus(status);
    }

    /** An outage also fills the queue, so the codes are those by which callers recognize an outage. */
    KvonceException queueTimeout() {
        String text = "timed out in the client's queue, because too many calls are in flight";
        return maybeApplied ? KvonceException.unknown("UNANSWERED", text, null)
                : new KvonceException("UNAVAILABLE", request.unsentOutcome, Action.RETRY, text, null);
    }

    KvonceException giveUp() {
        String text = (maybeApplied ? "the request may have been applied: " : "no node is available: ")
                + String.join("; ", failures.values());
        KvonceException error;
        if (maybeApplied) {
            String silent = code.equals("UNAVAILABLE") ? "UNANSWERED" : code;
            error = KvonceException.unknown(problem == null ? silent : problem.code(), text, cause);
        } else if (problem != null && problem.outcome() != Outcome.UNKNOWN) {
            error = new KvonceException(problem.code(), problem.outcome(), Action.RETRY, text, cause);
            error.retryAfter = problem.retryAfter;
        } else {
            error = new KvonceException(code, request.unsentOutcome, Action.RETRY, text, cause);
        }
        return error.withStatus(status);
    }

    static KvonceException readProblem(Json json) {
        String code = json.string("code");
        String detail = Objects.toString(json.get("detail"), code);
        if (code.equals("INVALID_ARGUMENT") && UNKNOWN_COMMAND_OF_0_11_0.matcher(detail).find()) {
            code = "UNKNOWN_COMMAND";
            detail = TOO_OLD + " (" + detail + ")";
        }
        KvonceException error = new KvonceException(code, named(json.string("outcome"), Outcome.UNKNOWN),
                named(json.get("action"), Action.RETRY), detail, null);
        error.key = json.optionalBytes("key");
        error.stopped = json.flag("stopped");
        error.limit = json.has("limit") ? json.number("limit") : 0;
        error.retryAfter = Duration.ofMillis(json.has("retry_after_ms") ? json.number("retry_after_ms") : 0);
        return error;
    }

    /** Falls back to the safe value, because a later version may add names. */
    private static <E extends Enum<E>> E named(@Nullable Object name, E fallback) {
        return Stream.of(fallback.getDeclaringClass().getEnumConstants())
                .filter(value -> value.name().equalsIgnoreCase(String.valueOf(name))).findAny().orElse(fallback);
    }
}
