package io.kvonce.spring;

import io.kvonce.Message;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Decides what follows each attempt at one message. */
final class Retries {
    private static final Logger LOG = LoggerFactory.getLogger(Retries.class);

    final long started = System.nanoTime();
    int attempts;
    int failures;
    /** For a class-level listener, this is its first handler until an attempt has reached one. */
    private OnceListener listener;
    private final KvonceProperties.Retry limits;
    private Duration delay;
    private Duration excused = Duration.ZERO;
    /** Once set, only the dead letter is retried, because the broker may have stored it already. */
    private @Nullable Failure verdict;
    /** The last attempt that called the listener. */
    private @Nullable Delivery last;
    private @Nullable Throwable error;
    /** The second verdict stands, because a caught constraint violation also fails a PostgreSQL transaction. */
    private boolean verdictDoubted;

    Retries(OnceListener listener) {
        this.listener = listener;
        limits = listener.limits;
        delay = limits.initialDelay();
    }

    /**
     * Makes one attempt. Returns null if the message may be acknowledged, and otherwise the time to
     * wait before the next attempt.
     */
    @Nullable Duration attempt(Delivery delivery, Runnable invoke, Letter.Writer letters) {
        delivery.key = last == null ? "" : last.key;
        delivery.isFinal = failure -> weigh(failure) == Failure.Kind.REJECT;
        delivery.mayDoubtVerdict = !verdictDoubted;
        delivery.bookkeeping = () -> updateStore(delivery);
        Duration wait = listener.during(delivery, () -> advance(delivery, invoke, letters));
        if (wait == null && verdict != null && verdict.isFollowUp()) {
            listener.eraseMark(Objects.requireNonNull(last), invoke);
        }
        return wait;
    }

    private @Nullable Duration advance(Delivery delivery, Runnable invoke, Letter.Writer letters) {
        if (verdict == null) {
            Failure failure = call(delivery, invoke);
            if (failure == null) {
                return finish(delivery.outcome);
            }
            Failure.Kind kind = record(failure, delivery);
            if (kind != Failure.Kind.REJECT) {
                return postpone(kind, failure);
            }
            // A cluster reports its verdict only in the next attempt, without the method's exception.
            verdict = failure.getCause() != null || error == null || error instanceof Failure
                    ? failure : new Failure(failure.kind, failure.code, failure.getMessage(), error);
            delay = limits.initialDelay();
        }
        return reject(verdict, last == null ? delivery : last, letters);
    }

    private @Nullable Failure call(Delivery delivery, Runnable invoke) {
        attempts++;
        Failure failure = delivery.call(invoke);
        // Containers signal a stop by their state. A flag that the method has left would fail every poll.
        Thread.interrupted();
        last = delivery;
        verdictDoubted |= delivery.verdictDoubted;
        if (listener != delivery.listener) {
            release();
            listener = delivery.listener;
        }
        return failure;
    }

    private void updateStore(Delivery delivery) {
        KeyStore store = delivery.listener.store;
        Message message = delivery.message;
        Failure failure = delivery.failure;
        if (message == null) {
            return;
        }
        if (failure != null && counts(failure)) {
            tolerate(delivery, () -> failures = (int) Math.max(failures, store.countFailure(message, failure) - 1));
        }
        boolean rejected = failure != null && delivery.isFinal.test(failure);
        if (rejected && !failure.isFollowUp()) {
            try {
                store.pinEntity(message);
            } catch (RuntimeException e) {
                delivery.failure = Failure.waiting("cannot prepare the dead letter", e);
                return;
            }
        }
        if (rejected ? failures > 0 || counts(failure) : failure == null && failures > 0) {
            tolerate(delivery, () -> store.forgetFailures(message));
        }
    }

    /** A message that exceeded its redeliveries still has its count when it is replayed. */
    static void forgetIfApplied(Delivery delivery) {
        Message message = delivery.message;
        if (message != null && delivery.outcome.equals("applied")) {
            tolerate(delivery, () -> delivery.listener.store.forgetFailures(message));
        }
    }

    /** The count in memory still limits the attempts of this process. */
    private static void tolerate(Delivery delivery, Runnable update) {
        try {
            update.run();
        } catch (RuntimeException e) {
            LOG.warn("Cannot update the failure count of {}: {}", delivery.listener.describe(delivery.key),
                    e.getMessage());
        }
    }

    private Failure.Kind record(Failure failure, Delivery delivery) {
        if (error == null || failure.getCause() != null) {
            error = failure.original();
        }
        boolean counted = counts(failure);
        Failure.Kind kind = weigh(failure);
        if (failure.kind == Failure.Kind.SUSPECT) {
            excused = excused.plus(delay).plusNanos(System.nanoTime() - delivery.started);
        }
        failures += counted ? 1 : 0;
        return kind;
    }

    private @Nullable Duration reject(Failure reason, Delivery attempt, Letter.Writer letters) {
        // A broker's alarm can block the write for any length of time.
        boolean waited = listener.blocked.put(this, "writing a dead letter; if this lasts, check the broker") != null;
        try {
            listener.deadLetter(attempt, reason, letters);
        } catch (Exception e) {
            Failure failure = Failure.ofHandler(e);
            if (reason.isFollowUp()) { // After a restart, only this line has the follow-up's error.
                LOG.error("Cannot record yet that {} was {}", describe(), reason.reason());
            }
            return postpone(Failure.Kind.WAIT, failure);
        }
        if (!waited) {
            release();
        }
        return finish("dead_lettered");
    }

    /** Returns why the message is a dead letter, or null if it is not one. */
    @Nullable Failure verdict() {
        return verdict;
    }

    /** Returns the exception that Spring's metrics and traces should show, or null if nothing has failed. */
    @Nullable Throwable error() {
        return error;
    }

    /** Ends the wait in this process, because the message is finished or another consumer has it. */
    void release() {
        listener.blocked.remove(this);
    }

    private boolean counts(Failure failure) {
        return failure.kind == Failure.Kind.COUNT
                || failure.kind == Failure.Kind.SUSPECT && excused.compareTo(limits.maxOutage()) >= 0;
    }

    private Failure.Kind weigh(Failure failure) {
        if (counts(failure)) {
            return failures + 1 < limits.maxAttempts() ? Failure.Kind.COUNT : Failure.Kind.REJECT;
        }
        return failure.kind == Failure.Kind.SUSPECT ? Failure.Kind.WAIT : failure.kind;
    }

    private @Nullable Duration finish(String outcome) {
        if (listener.blocked.remove(this) != null) {
            LOG.info("Finished waiting with {}: {}", describe(), outcome);
        }
        listener.count(outcome);
        if (outcome.equals("stale")) {
            listener.logStale(describe());
        }
        return null;
    }

    private Duration postpone(Failure.Kind kind, Failure failure) {
        Duration wait = kind == Failure.Kind.THROTTLE ? limits.maxDelay() : delay;
        delay = Collections.min(List.of(delay.multipliedBy(2), limits.maxDelay()));
        if (kind == Failure.Kind.HALT) {
            listener.halt(failure);
        } else if (kind == Failure.Kind.COUNT) {
            listener.blocked.put(this, "retrying: " + failure.reason());
            listener.count("failed");
            LOG.warn("Attempt {} of {} failed for {}; retrying in {} ms: {}", failures, limits.maxAttempts(),
                    describe(), wait.toMillis(), failure.reason(), failures == 1 ? failure.getCause() : null);
        } else {
            listener.blocked.put(this, "waiting: " + failure.reason());
            listener.count("waiting");
            LOG.warn("Waiting with {}; retrying in {} ms: {}", describe(), wait.toMillis(), failure.reason());
        }
        return wait;
    }

    private String describe() {
        return listener.describe(last == null ? "" : last.key);
    }
}
