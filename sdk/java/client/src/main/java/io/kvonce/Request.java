package io.kvonce;

import java.net.http.HttpResponse;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/** A request that is safe to repeat, and the loop that retries it across the nodes. */
final class Request<T> {
    private static final long FIRST_ATTEMPT_MILLIS = 3000;
    /** A node's limit on the request line and the headers. */
    private static final int MAX_TARGET_BYTES = 256 << 10;
    /** The highest value of the setting max_request_bytes. */
    private static final int MAX_BODY_BYTES = 6 << 20;

    /** Determines which errors hold for earlier attempts too. */
    enum Kind { READ, WRITE, SEQUENCED, INBOX, PROCESS }

    final Kind kind;
    final String method;
    final String target;
    final byte[] body;
    final Map<String, String> headers = new HashMap<>();
    /** Throws IllegalArgumentException for a response that is not from a node. */
    final Function<HttpResponse<byte[]>, T> parse;

    Outcome unsentOutcome = Outcome.NOT_APPLIED;
    /** If set, an interrupt does not end the call, because it records work that was done. */
    boolean shielded;
    /** If set, the call does not wait behind ordinary calls, because it renews or ends a lease. */
    boolean urgent;
    /** If positive, the next node is tried after at most this long, and slow attempts stay in flight. */
    long patienceMillis;
    /** Returns text to append to the target of the next attempt. It may throw to end the call. */
    Supplier<String> stamp = () -> "";

    private final List<Future<HttpResponse<byte[]>>> slow = new ArrayList<>();
    private boolean interrupted;

    Request(Kind kind, String method, String target, byte[] body, Function<HttpResponse<byte[]>, T> parse) {
        this.kind = kind;
        this.method = method;
        this.target = target;
        this.body = body;
        this.parse = parse;
    }

    /** Sends the request until it has a definite response, or the timeout expires. */
    T call(Cluster cluster, long timeoutMillis) {
        return call(cluster, timeoutMillis, new History<>(this));
    }

    T call(Cluster cluster, long timeoutMillis, History<T> history) {
        checkSize("URL", target.length(), MAX_TARGET_BYTES);
        checkSize("body", body.length, MAX_BODY_BYTES);
        long deadline = Durations.now() + timeoutMillis;
        interrupted = false;
        Semaphore slots = urgent ? cluster.urgentCalls : cluster.calls;
        // A call that started at its deadline would only lose its connection, and make the outcome unknown.
        boolean admitted = acquire(slots, deadline - timeoutMillis / 10);
        try {
            if (!admitted) {
                throw isCancelled() ? history.cancelled() : history.queueTimeout();
            }
            return retry(cluster, history, timeoutMillis, deadline);
        } catch (KvonceException e) {
            // Once the lease of a "begin" has expired, only a slow attempt can reveal its fencing token.
            if (e.is("UNCERTAIN") || e.outcome() == Outcome.UNKNOWN) {
                return collectSlow(deadline).orElseThrow(() -> e);
            }
            throw e;
        } finally {
            slow.forEach(attempt -> attempt.cancel(true));
            slow.clear();
            if (admitted) {
                slots.release();
            }
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    /**
     * A node would close the connection while such a request is being sent, which looks like an
     * outage. The error is that for a smaller excess, so that callers treat both alike.
     */
    private void checkSize(String part, int bytes, int limit) {
        if (bytes > limit) {
            String text = "the request's " + part + " has " + bytes + " bytes; no cluster accepts more than " + limit;
            throw new KvonceException("REQUEST_TOO_LARGE", unsentOutcome, Action.RETRY, text, null).withStatus(413);
        }
    }

    /** Waits for a slot, which covers all attempts of the call. */
    private boolean acquire(Semaphore slots, long until) {
        while (!isCancelled()) {
            try {
                return slots.tryAcquire(until - Durations.now(), TimeUnit.MILLISECONDS);
            } catch (InterruptedException e) {
                interrupted = true;
            }
        }
        return false;
    }

    private T retry(Cluster cluster, History<T> history, long timeout, long deadline) {
        // An attempt that started later would only make the outcome unknown.
        long lastStart = deadline - Math.min(100, timeout / 10);
        long limit = Math.min(timeout / 3 + 1, FIRST_ATTEMPT_MILLIS);
        limit = patienceMillis > 0 ? Math.min(limit, patienceMillis) : limit;
        for (int round = 0; ; round++) {
            for (String url : cluster.rotation()) {
                if (isCancelled()) {
                    throw history.cancelled();
                } else if (history.unusable.contains(url)) {
                    continue;
                }
                long start = Durations.now();
                T result = attempt(cluster, history, url, Math.min(start + limit, deadline));
                if (result != null) {
                    cluster.prefer(url);
                    return result;
                }
                if (!isCancelled()) { // An interrupt says nothing about the node.
                    cluster.demote(url);
                }
                if (Durations.now() >= lastStart || history.unusable.size() == cluster.urls.size()) {
                    throw history.giveUp();
                } else if (Durations.now() - start >= limit) {
                    limit += limit / 2; // The request may be slow on every node.
                }
            }
            if (!isCancelled()) {
                long delay = Durations.backoff(25, round, history.delayLimit);
                Durations.sleep(Math.min(delay, lastStart - Durations.now()));
            }
        }
    }

    private @Nullable T attempt(Cluster cluster, History<T> history, String url, long until) {
        Future<HttpResponse<byte[]>> attempt = cluster.send(url, this);
        try {
            return history.judge(url, await(attempt, until));
        } catch (ExecutionException e) {
            history.noteFailure(url, e.getCause());
        } catch (TimeoutException e) {
            history.noteFailure(url, e);
            if (patienceMillis > 0) {
                slow.add(attempt);
            } else {
                attempt.cancel(true);
            }
        }
        return null;
    }

    private Optional<T> collectSlow(long deadline) {
        for (Future<HttpResponse<byte[]>> attempt : slow) {
            try {
                HttpResponse<byte[]> response = await(attempt, deadline);
                if (response.statusCode() == 200) {
                    return Optional.of(parse.apply(response));
                }
            } catch (ExecutionException | TimeoutException | IllegalArgumentException e) {
                // The call's own error already covers this attempt.
            }
        }
        return Optional.empty();
    }

    private <R> R await(Future<R> attempt, long until) throws ExecutionException, TimeoutException {
        while (!isCancelled()) {
            try {
                return attempt.get(until - Durations.now(), TimeUnit.MILLISECONDS);
            } catch (InterruptedException e) {
                interrupted = true;
            }
        }
        throw new TimeoutException("the thread was interrupted");
    }

    private boolean isCancelled() {
        interrupted |= Thread.interrupted();
        return interrupted && !shielded;
    }
}
