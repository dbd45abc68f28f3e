package io.kvonce.spring;

import io.kvonce.KvonceException;
import io.kvonce.Message;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.Supplier;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.slf4j.MDC;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.function.ThrowingConsumer;

/** The state of one {@link Once} method while the application runs. */
final class OnceListener {
    static final List<String> OUTCOMES =
            List.of("applied", "duplicate", "stale", "filtered", "failed", "waiting", "dead_lettered");
    private static final Logger LOG = LoggerFactory.getLogger(OnceListener.class);
    private static final String MDC_CONSUMER = "kvonce.consumer";
    private static final String MDC_KEY = "kvonce.key";
    private static final String MDC_CORRELATION = "kvonce.correlation";
    private static final Duration STALE_WARNING_INTERVAL = Duration.ofHours(1);

    final OnceMethod method;
    final String consumer;
    final KeyStore store;
    final KvonceProperties.Retry limits;
    final List<Binding> bindings = new CopyOnWriteArrayList<>();
    /** The reason of each message that waits for its next attempt. */
    final Map<Retries, String> blocked = new ConcurrentHashMap<>();
    final Map<String, LongAdder> counts = new HashMap<>();
    final String deadLetters;
    private final ApplicationEventPublisher events;
    private final Expressions expressions;
    private final Map<Delivery, Thread> running = new ConcurrentHashMap<>();
    private volatile @Nullable String halted;
    private volatile long staleReported;
    private volatile long staleReportedAt;

    OnceListener(OnceMethod method, String consumer, String deadLetters, KeyStore store,
            KvonceProperties.Retry limits, ApplicationContext context) {
        this.method = method;
        this.consumer = consumer;
        this.deadLetters = deadLetters;
        this.store = store;
        this.limits = limits;
        events = context;
        expressions = new Expressions(method, context);
        OUTCOMES.forEach(outcome -> counts.put(outcome, new LongAdder()));
    }

    String target(String fallback) {
        return deadLetters.isEmpty() ? fallback : deadLetters;
    }

    /** The outermost advice. */
    @Nullable Object intercept(MethodInvocation invocation) throws Throwable {
        Delivery delivery = Delivery.CURRENT.get();
        if (delivery == null || delivery.entered || delivery.listener.method.beanType() != method.beanType()) {
            throw method.refusal("only its listener container may call it",
                    "move the shared code to another method, or in tests, set kvonce.enabled=false");
        }
        delivery.listener = this;
        if (delivery.onlyErases) {
            Objects.requireNonNull(delivery.mark).erase(this);
            return null;
        }
        delivery.sends.begin();
        try {
            Message message = expressions.evaluate(invocation.getArguments(), delivery);
            delivery.message = message;
            label(delivery);
            if (TransactionSynchronizationManager.isActualTransactionActive()) {
                throw new Failure(Failure.Kind.HALT, "INVALID_OPTION", "a transaction is already open, and could roll "
                        + "back after the message is finished; start none around the listener", null);
            }
            boolean tooOld = delivery.letter != null && !store.canReplay(message, delivery.letter.keyAge());
            delivery.outcome = tooOld ? "too_old" : store.apply(message, delivery, invocation);
            return null;
        } catch (RuntimeException | Error e) {
            delivery.failure = e instanceof KvonceException call ? Failure.ofStore(call) : Failure.ofHandler(e);
            // The application's interceptors and advice expect its own exceptions.
            boolean own = delivery.thrown instanceof Exception && delivery.failure.original() == delivery.thrown;
            throw own ? delivery.thrown : delivery.failure;
        } finally {
            delivery.sends.end();
            delivery.bookkeeping.run();
        }
    }

    /** Makes a delivery known to the advice, the MDC and the watchdog while work runs. */
    <T extends @Nullable Object> T during(Delivery delivery, Supplier<T> work) {
        Delivery.CURRENT.set(delivery);
        running.put(delivery, Thread.currentThread());
        label(delivery);
        try {
            return work.get();
        } finally {
            List.of(MDC_CONSUMER, MDC_KEY, MDC_CORRELATION).forEach(MDC::remove);
            running.remove(delivery);
            Delivery.CURRENT.remove();
        }
    }

    private static void label(Delivery delivery) {
        MDC.put(MDC_CONSUMER, delivery.listener.consumer);
        if (!delivery.key.isEmpty()) {
            MDC.put(MDC_KEY, Letter.line(delivery.key));
        }
        if (delivery.correlationId != null) {
            MDC.put(MDC_CORRELATION, Letter.line(delivery.correlationId));
        }
    }

    /** Stores a dead letter, and tells the application. */
    void deadLetter(Delivery delivery, Failure reason, Letter.Writer letters) throws Exception {
        letters.write(Letter.owner(consumer, reason.isFollowUp()), reason);
        LOG.error("Dead-lettered {}: {}", describe(delivery.key), reason.reason(), reason.getCause());
        try {
            events.publishEvent(new DeadLetterEvent(consumer, delivery.key, reason.code, reason.reason(),
                    reason.original() == reason ? null : reason.original(), delivery.body, delivery.headers));
        } catch (RuntimeException | Error e) {
            LOG.error("A listener for DeadLetterEvent failed for {}", describe(delivery.key), e);
        }
    }

    /**
     * Call it once a follow-up's dead letter is stored. Only the application's interceptors and advice
     * can select the tenant, so the message passes through them again, but does not reach the method.
     */
    void eraseMark(Delivery delivery, Runnable invoke) {
        if (delivery.mark == null) {
            return;
        }
        Delivery erasure = delivery.forErasure();
        Failure failure = during(erasure, () -> erasure.call(invoke));
        if (failure != null) {
            FollowUpMark.warnThatItRemains(describe(delivery.key), failure.reason());
        }
    }

    /** Gives a dead letter one attempt, and returns the outcome. */
    String replay(Letter letter, boolean ownSource, Delivery delivery, Runnable invoke, Letter.Writer letters) {
        String owner = letter.label().apply(Letter.CONSUMER);
        if (Letter.owner(consumer, true).equals(owner)) {
            return "follow_up_failed";
        } else if (!ownSource || !Letter.owner(consumer, false).equals(owner)) {
            return owner == null ? "unlabeled" : "other_consumer";
        }
        delivery.letter = letter;
        delivery.bookkeeping = () -> Retries.forgetIfApplied(delivery);
        Failure failure = during(delivery, () -> delivery.call(invoke));
        if (failure != null && failure.isFollowUp()) { // The next replay would take this letter for a duplicate.
            ThrowingConsumer.<Failure>of(reason -> deadLetter(delivery, reason, letters)).accept(failure);
            eraseMark(delivery, invoke);
            return delivery.entered ? "applied" : "duplicate";
        }
        if (failure == null) {
            return delivery.outcome;
        }
        if (failure.kind == Failure.Kind.HALT || failure.kind == Failure.Kind.THROTTLE
                || failure.code.equals(Failure.UNAVAILABLE)) {
            throw failure;
        }
        LOG.warn("The replay left {}: {}", describe(delivery.key), failure.reason());
        return Letter.RECORD_STATES.contains(failure.code) ? failure.code.toLowerCase(Locale.ROOT) : "failed";
    }

    void count(String outcome) {
        counts.get(outcome).increment();
    }

    /** Warns rarely, because some programs expect stale messages. Tenfold growth shows a burst. */
    void logStale(String description) {
        long count = counts.get("stale").sum();
        if (count < 10 * staleReported && System.nanoTime() - staleReportedAt < STALE_WARNING_INTERVAL.toNanos()) {
            return;
        }
        staleReported = count;
        staleReportedAt = System.nanoTime();
        LOG.warn("Dropped {} as a stale message ({} so far); this is harmless if newer messages replace older ones; "
                + "otherwise reconcile the stale keys (docs/concepts/message-keys.md)", description, count);
    }

    String describe(String key) {
        return (key.isEmpty() ? "a message" : "message \"" + Letter.line(key) + "\"") + " of consumer " + consumer;
    }

    void halt(Failure failure) {
        halted = failure.reason();
        LOG.error("Stopping consumer {}: {}", consumer, halted, failure.getCause());
        bindings.forEach(binding -> binding.container().stop(() -> { }));
    }

    /** Returns why a container has stopped, or null if it runs or the application has stopped it. */
    @Nullable String stopReason() {
        if (halted != null && bindings.stream().anyMatch(binding -> !binding.container().isRunning())) {
            return "stopped until the application restarts: " + halted;
        }
        return bindings.stream().anyMatch(Binding::hasCrashed) ? "stopped by a fatal error; see Spring's log" : null;
    }

    /** Returns why the listener makes no progress, or null. */
    @Nullable String problem() {
        return Stream.of(Stream.of(stopReason()), blocked.values().stream(), bindings.stream().map(Binding::problem))
                .flatMap(reasons -> reasons).filter(Objects::nonNull).findFirst().orElse(null);
    }

    /** Returns how long this process has been working on its oldest unfinished message. */
    Duration blockedAge() {
        long now = System.nanoTime();
        return Duration.ofNanos(LongStream.concat(blocked.keySet().stream().mapToLong(retries -> retries.started),
                running.keySet().stream().mapToLong(delivery -> delivery.started))
                .map(started -> Math.max(0, now - started)).max().orElse(0));
    }

    void logStalls(Duration limit) {
        String problem = problem();
        if (problem != null) {
            LOG.warn("Consumer {} is {}", consumer, problem);
        }
        running.forEach((delivery, thread) -> {
            Duration age = Duration.ofNanos(System.nanoTime() - delivery.started);
            if (age.compareTo(limit) >= 0) {
                Throwable place = new Throwable("the stack of thread " + thread.getName());
                place.setStackTrace(thread.getStackTrace());
                LOG.warn("Still working on {} after {} s", delivery.listener.describe(delivery.key), age.toSeconds(),
                        age.dividedBy(limit) == 1 ? place : null);
            }
        });
    }
}
