package io.kvonce.spring;

import io.kvonce.Client;
import io.kvonce.Declined;
import io.kvonce.GiveUp;
import io.kvonce.KvonceException;
import io.kvonce.Message;
import io.kvonce.NotSent;
import io.kvonce.OnceOptions;
import java.time.Duration;
import java.util.Locale;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicReference;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.convert.DurationStyle;

/** Records keys in a cluster. The method's own transaction commits before the message is completed. */
final class ClusterStore implements KeyStore {
    private final String consumer;
    private final Client client;
    private final OnceOptions options;
    private final boolean repeatable;

    ClusterStore(OnceMethod method, String consumer, Client client, String window, @Nullable Duration lease) {
        this.consumer = consumer;
        this.client = client;
        repeatable = method.once().rerunnable() || !window.isEmpty();
        // The container does the waiting, so that a Kafka consumer keeps polling.
        OnceOptions chosen = OnceOptions.defaults().withWait(Duration.ZERO);
        try {
            chosen = method.once().rerunnable() ? chosen.withRerunnable() : chosen;
            chosen = window.isEmpty() ? chosen : chosen.withIdempotencyWindow(DurationStyle.detectAndParse(window));
        } catch (KvonceException | IllegalArgumentException e) {
            throw method.refusal(e.getMessage(), "use either rerunnable or an idempotencyWindow such as 24h");
        }
        method.require(!window.matches("\\d+"), "its idempotencyWindow has no unit", "write it like 24h");
        options = lease == null ? chosen : chosen.withLease(lease);
    }

    @Override
    public String apply(Message message, Delivery delivery, MethodInvocation invocation) {
        if (delivery.key.equals(".") || delivery.key.equals("..")) {
            throw Failure.invalid("a URL cannot hold the key " + delivery.key, null);
        }
        AtomicReference<Failure> failure = new AtomicReference<>();
        try {
            return client.once(consumer, message, options, attempt -> {
                try {
                    proceedAndConfirm(delivery, invocation);
                } catch (Failure e) {
                    failure.set(e);
                    throw report(e, delivery);
                }
            }).status().name().toLowerCase(Locale.ROOT);
        } catch (Declined e) {
            return delivery.entered ? "applied" : "duplicate";
        } catch (KvonceException e) {
            if (failure.get() != null && e.getCause() instanceof Declined) {
                // The listener failed with a nested call's Declined, for which the cluster never
                // rejects the message.
                throw failure.get();
            }
            if (failure.get() != null && !e.code().equals("DEAD")) {
                throw afterFailure(failure.get(), delivery);
            }
            throw Failure.ofStore(e);
        } catch (Throwable e) {
            throw afterFailure(Objects.requireNonNullElseGet(failure.get(), () -> Failure.ofHandler(e)), delivery);
        }
    }

    /** Runs the method, and waits for its sends if the cluster is going to store its outcome. */
    private static void proceedAndConfirm(Delivery delivery, MethodInvocation invocation) {
        try {
            delivery.proceed(invocation);
        } catch (Failure e) {
            if (e.getCause() instanceof Declined) {
                confirmSends(delivery);
            }
            throw e;
        }
        confirmSends(delivery);
    }

    private static void confirmSends(Delivery delivery) {
        try {
            delivery.sends.awaitAll();
        } catch (RuntimeException e) {
            throw delivery.classify(e);
        }
    }

    /** Returns the exception that tells the cluster how the attempt ended. */
    private static Throwable report(Failure failure, Delivery delivery) {
        // Other advice can fail first, for example if the database for @Transactional is down.
        Throwable error = delivery.entered
                ? Objects.requireNonNullElse(failure.getCause(), failure) : NotSent.uncounted(failure.reason(), null);
        if (error instanceof GiveUp) { // The client would ignore one that has passed through a nested call.
            return new GiveUp(String.valueOf(error.getMessage()), error.getCause());
        }
        boolean last = !(error instanceof Declined) && delivery.isFinal.test(failure);
        return last ? new GiveUp(failure.reason(), error) : error;
    }

    /** Only the cluster can say that a message is dead or uncertain, so the next attempt asks it. */
    private Failure afterFailure(Failure failure, Delivery delivery) {
        Failure.Kind kind = delivery.isFinal.test(failure) ? Failure.Kind.WAIT : failure.kind;
        boolean uncertain = !repeatable && delivery.entered && !(failure.getCause() instanceof NotSent);
        if (uncertain && (failure.kind == Failure.Kind.WAIT || failure.kind == Failure.Kind.SUSPECT)) {
            kind = Failure.Kind.THROTTLE;
        }
        return new Failure(kind, failure.code, failure.getMessage(), failure.getCause());
    }

    @Override
    public boolean canReplay(Message message, Duration keyAge) {
        return client.canReplay(consumer, message, keyAge);
    }
}
