package io.kvonce;

import java.net.http.HttpResponse;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletionService;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorCompletionService;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.jspecify.annotations.Nullable;

/**
 * Sends identical attempts until one gets a final response. A slow write stays in flight while the
 * next node is tried: its response may hold the only fencing token for a grant, and cancelling slow
 * writes would let a busy cluster finish none.
 */
final class Call<T> {
    private static final long FIRST_ATTEMPT_MILLIS = 3000;
    /** A write that is only as slow as the latest one is not sent again. */
    private static final long DELAYS_PER_ATTEMPT = 2;

    private record Sent(String url, long start) {}

    private final Cluster cluster;
    private final Request<T> request;
    private final History<T> history;
    private final long timeout;
    private final long deadline;
    private final CompletionService<HttpResponse<byte[]>> attempts = new ExecutorCompletionService<>(Cluster.THREADS);
    private final Map<Future<HttpResponse<byte[]>>, Sent> inFlight = new HashMap<>();
    private @Nullable Future<HttpResponse<byte[]>> latest;
    private @Nullable T result;
    private @Nullable KvonceException rejection;
    /** Whether no node has responded, and no connection has failed. */
    private boolean onlySlow = true;
    private boolean interrupted;

    Call(Cluster cluster, Request<T> request, History<T> history, long timeoutMillis) {
        this.cluster = cluster;
        this.request = request;
        this.history = history;
        timeout = timeoutMillis;
        deadline = Durations.now() + timeoutMillis;
    }

    T run() {
        Semaphore slots = request.urgent ? cluster.urgentCalls : cluster.calls;
        // A call that started at its deadline would only lose its connection, and make the outcome unknown.
        boolean admitted = acquire(slots, deadline - timeout / 10);
        try {
            if (!admitted || waitedTooLong()) {
                throw isCancelled() ? history.cancelled() : history.queueTimeout();
            }
            request.sentAt = Durations.now();
            tryNodes();
            while (awaitsSlowAttempt()) {
                awaitResponse(deadline);
            }
            if (onlySlow && request.isWrite() && !isCancelled()) {
                noteUnanswered();
            }
            return conclude();
        } finally {
            inFlight.keySet().forEach(attempt -> attempt.cancel(true));
            if (admitted) {
                slots.release();
            }
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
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

    /**
     * Reports whether the queue has left a write too little time for its response. A queue that stays
     * full would otherwise send only such writes, and finish none.
     */
    private boolean waitedTooLong() {
        long delay = expectedDelay();
        long margin = timeout / 10;
        long remaining = deadline - Durations.now();
        boolean hasWaited = remaining < timeout - margin;
        return delay > 0 && hasWaited && remaining < delay + margin;
    }

    private long expectedDelay() {
        return request.isWrite() ? cluster.writeDelayMillis.get(0) : 0;
    }

    private void tryNodes() {
        // An attempt that started later would only make the outcome unknown.
        long lastStart = deadline - Math.min(100, timeout / 10);
        long usualLimit = Math.min(Math.min(timeout / 3 + 1, FIRST_ATTEMPT_MILLIS), request.patienceMillis);
        long limit = Math.max(usualLimit, DELAYS_PER_ATTEMPT * expectedDelay());
        for (int round = 0; !isOver() && hasUsableNode(); round++) {
            for (String url : cluster.rotation()) {
                if (history.unusable.contains(url)) {
                    continue;
                }
                long start = Durations.now();
                attempt(url, Math.min(start + limit, deadline));
                if (isOver() || Durations.now() >= lastStart || !hasUsableNode()) {
                    return;
                } else if (Durations.now() - start >= limit) {
                    limit += limit / 2; // The request may be slow on every node.
                }
            }
            long delay = Durations.backoff(25, round, history.delayLimit);
            awaitResponse(Math.min(Durations.now() + delay, lastStart));
        }
    }

    private boolean hasUsableNode() {
        return history.unusable.size() < cluster.urls.size();
    }

    /** Returns when the attempt fails or is slow, or when the call is over. */
    private void attempt(String url, long until) {
        Sent sent = new Sent(url, Durations.now());
        Future<HttpResponse<byte[]>> attempt = attempts.submit(cluster.exchange(url, request));
        inFlight.put(attempt, sent);
        latest = attempt;
        do {
            awaitResponse(until);
        } while (inFlight.containsKey(attempt) && !isOver() && Durations.now() < until);
        if (!inFlight.containsKey(attempt)) {
            return;
        }
        history.noteFailure(url, new TimeoutException());
        if (!isOver()) { // An interrupt or another node's response says nothing about this node.
            cluster.demote(url);
        }
        if (!request.isWrite()) {
            inFlight.remove(attempt);
            attempt.cancel(true);
        }
    }

    /** Waits until an attempt finishes, at most, and judges it. */
    private void awaitResponse(long until) {
        while (!isCancelled()) {
            try {
                Future<HttpResponse<byte[]>> attempt = attempts.poll(until - Durations.now(), TimeUnit.MILLISECONDS);
                if (attempt == null) {
                    return;
                }
                Sent sent = inFlight.remove(attempt);
                if (sent != null) { // The others were cancelled.
                    judge(attempt, sent);
                    return;
                }
            } catch (InterruptedException e) {
                interrupted = true;
            }
        }
    }

    private void judge(Future<HttpResponse<byte[]>> finished, Sent sent) throws InterruptedException {
        onlySlow = false;
        try {
            result = history.judge(sent.url, finished.get());
        } catch (ExecutionException e) {
            history.noteFailure(sent.url, e.getCause());
        } catch (KvonceException e) {
            rejection = e;
            noteDelay(sent);
            return;
        }
        if (result == null) {
            cluster.demote(sent.url);
        } else {
            cluster.prefer(sent.url);
            noteDelay(sent);
        }
    }

    private void noteDelay(Sent sent) {
        if (request.isWrite()) {
            cluster.writeDelayMillis.note(Durations.now() - sent.start);
        }
    }

    /** The delay is at least that long. Ignoring it would triple the writes of the worst overload. */
    private void noteUnanswered() {
        cluster.writeDelayMillis.note(Math.max(Durations.now() - request.sentAt, expectedDelay()));
    }

    private boolean awaitsSlowAttempt() {
        boolean undecided = result == null && (rejection == null || mayRevealGrant(rejection));
        return undecided && !inFlight.isEmpty() && !isCancelled() && Durations.now() < deadline;
    }

    /**
     * A retry finds the message uncertain if the grant in a slow attempt's response has expired. The
     * holder that a slow attempt found may be gone when the retry runs.
     */
    private boolean mayRevealGrant(KvonceException error) {
        return error.is("UNCERTAIN") || error.is("IN_PROGRESS") && inFlight.containsKey(latest);
    }

    private T conclude() {
        if (result != null) {
            return result;
        } else if (rejection != null) {
            throw rejection;
        }
        throw isCancelled() ? history.cancelled() : history.giveUp();
    }

    private boolean isOver() {
        return result != null || rejection != null || isCancelled();
    }

    private boolean isCancelled() {
        interrupted |= Thread.interrupted();
        return interrupted && !request.shielded;
    }
}
