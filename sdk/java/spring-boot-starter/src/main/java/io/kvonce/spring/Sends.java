package io.kvonce.spring;

import io.kvonce.Action;
import io.kvonce.KvonceException;
import io.kvonce.Outcome;
import java.time.Duration;
import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.jspecify.annotations.Nullable;

/**
 * The messages that one thread sends during an attempt or a transaction. A key must not be stored
 * before the brokers have confirmed them, because a redelivery would not send them again.
 *
 * <p>Instances nest, and a send also belongs to the outer ones.
 */
final class Sends {
    /** A transaction holds its locks while it waits. */
    private static final Duration LIMIT_IN_TRANSACTION = Duration.ofSeconds(10);
    /** A commit that hangs must not block the producer's flush and close forever. */
    private static final Duration CALLBACK_HOLD_LIMIT = Duration.ofSeconds(30);
    private static final ThreadLocal<@Nullable Sends> CURRENT = new ThreadLocal<>();

    private final Set<CompletableFuture<?>> unfinished = ConcurrentHashMap.newKeySet();
    private final Set<Runnable> preparations = new HashSet<>();
    private final CompletableFuture<Void> callbacksReleased = new CompletableFuture<>();
    private @Nullable Sends outer;
    private boolean timedOut;
    private volatile @Nullable RuntimeException failure;
    private volatile boolean holdsCallbacks;

    /** Collects this thread's sends until {@link #end}. */
    void begin() {
        outer = CURRENT.get();
        CURRENT.set(this);
    }

    static @Nullable Sends current() {
        return CURRENT.get();
    }

    /** Returns the failure of a send that an outage explains. It never counts toward a dead letter. */
    static RuntimeException outage(String broker, Throwable cause) {
        return new RetryLater(broker + " has not confirmed a send", cause);
    }

    /** Returns the failure of a send that would fail again. */
    static RuntimeException rejection(String broker, Throwable cause) {
        String message = broker + " has rejected a send: " + cause.getMessage();
        return new KvonceException(Failure.HANDLER_FAILED, Outcome.NOT_APPLIED, Action.RETRY, message, cause);
    }

    /** Adds a send. The caller must complete the result, after a failure with {@link #outage} or {@link #rejection}. */
    CompletableFuture<Void> add() {
        CompletableFuture<Void> response = new CompletableFuture<>();
        for (Sends each = this; each != null; each = each.outer) {
            each.follow(response);
        }
        return response;
    }

    private void follow(CompletableFuture<Void> response) {
        // Waiting for this stage, not for the response, ensures that the waiter sees the failure.
        CompletableFuture<Void> recorded = response.exceptionally(error -> {
            failure = (RuntimeException) error;
            return null;
        });
        unfinished.add(recorded);
        recorded.thenRun(() -> unfinished.remove(recorded));
    }

    /** Adds an action that precedes the wait, such as a producer's flush. It must not block. */
    void beforeWaiting(Runnable action) {
        for (Sends each = this; each != null; each = each.outer) {
            each.preparations.add(action);
        }
    }

    /** Waits for as long as the brokers' clients keep trying, and throws if a send has failed. */
    void awaitAll() {
        await(Long.MAX_VALUE);
    }

    /**
     * Like {@link #awaitAll}, but with a time limit. It holds the callbacks back, because they would
     * normally have followed the commit, and may need its rows.
     */
    void awaitBeforeCommit() {
        if (!unfinished.isEmpty()) {
            holdsCallbacks = true;
            callbacksReleased.completeOnTimeout(null, CALLBACK_HOLD_LIMIT.toMillis(), TimeUnit.MILLISECONDS);
        }
        await(timedOut ? 0 : LIMIT_IN_TRANSACTION.toMillis());
    }

    /** Waits for some responses while the method runs. It leaves failures to the final wait, and times out once. */
    void awaitEarly(CompletableFuture<Void> responses) {
        if (!timedOut) {
            timedOut = responses.thenApply(nothing -> false)
                    .completeOnTimeout(true, LIMIT_IN_TRANSACTION.toMillis(), TimeUnit.MILLISECONDS).join();
        }
    }

    private void await(long limitMillis) {
        if (!unfinished.isEmpty()) {
            preparations.forEach(Runnable::run);
            awaitResponses(limitMillis);
        }
        if (failure != null) {
            throw failure;
        }
    }

    private void awaitResponses(long limitMillis) {
        boolean interrupted = Thread.interrupted(); // A flag that the method has left would fail every attempt.
        try {
            finished().get(limitMillis, TimeUnit.MILLISECONDS);
        } catch (TimeoutException e) {
            timedOut = true;
            throw new RetryLater("the broker has not confirmed a send within "
                    + LIMIT_IN_TRANSACTION.toSeconds() + " s");
        } catch (InterruptedException | ExecutionException e) {
            interrupted = true;
            throw new RetryLater("the wait for the confirmation of a send was interrupted", e);
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    boolean hasTimedOut() {
        return timedOut;
    }

    /** Returns a future that completes when each send so far has been confirmed or has failed. */
    CompletableFuture<Void> finished() {
        return CompletableFuture.allOf(unfinished.toArray(CompletableFuture<?>[]::new));
    }

    /** Returns a future that is unfinished while a commit holds these sends' callbacks back. */
    CompletableFuture<Void> callbackHold() {
        for (Sends each = this; each != null; each = each.outer) {
            if (each.holdsCallbacks && !each.callbacksReleased.isDone()) {
                return each.callbacksReleased;
            }
        }
        return HeldCallbacks.NO_HOLD;
    }

    /** Returns a future that completes with the commit, the rollback or the end of the attempt. */
    CompletableFuture<Void> callbacksReleased() {
        return callbacksReleased;
    }

    void releaseCallbacks() {
        callbacksReleased.complete(null);
    }

    void end() {
        CURRENT.set(outer);
        releaseCallbacks();
    }
}
