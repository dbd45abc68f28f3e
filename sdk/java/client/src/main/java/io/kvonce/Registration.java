package io.kvonce;

import java.lang.System.Logger.Level;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;

/** A session's registration in the cluster's client registry, and the background work that maintains it. */
final class Registration {
    // An unused registration is closed after this long, so a forgotten session leaks nothing.
    private static final long IDLE_MILLIS = 60_000;
    private static final long BACKGROUND_CALL_MILLIS = 10_000;
    private static final long DRAIN_POLL_MILLIS = 10;
    private static final int RENEWALS_PER_TTL = 6;

    final Cluster cluster;
    final Identity identity;
    final Window window;
    final long retryMillis;
    volatile Lifetime lifetime;
    volatile boolean hasEphemeralKeys;

    private final long ttlMillis;
    private final AtomicBoolean closed = new AtomicBoolean();
    private final AtomicInteger pendingResolutions = new AtomicInteger();

    Registration(Cluster cluster, Identity.Terms terms, Lifetime.Moment sent) {
        this.cluster = cluster;
        identity = terms.identity();
        ttlMillis = terms.ttlMillis();
        retryMillis = Math.min(1000, ttlMillis / 10);
        lifetime = new Lifetime(sent, ttlMillis);
        window = new Window(terms.window());
    }

    /** Returns whether the cluster no longer has the registration. */
    static boolean isOver(KvonceException e) {
        return e.status == 410 && e.is("CLIENT_EXPIRED", "UNKNOWN_CLIENT", "WRONG_CLUSTER") || e.is("WRONG_SECRET");
    }

    void note(KvonceException error) {
        if (isOver(error)) {
            lifetime.end(error.detail());
        }
    }

    /**
     * Starts a new lifetime if registering used up most of the first. Call it before any other use.
     * Registering again would be as slow, whereas a keepalive overtakes the cluster's queued writes.
     */
    void restartIfLate(long timeoutMillis) {
        if (lifetime.remaining() > lifetime.sinceRenewal()) {
            return;
        }
        Lifetime.Moment sent = Lifetime.Moment.now();
        Request<Json> request = identity.keepalive(window::firstOutstanding);
        try {
            request.call(cluster, timeoutMillis);
            lifetime = new Lifetime(sent, ttlMillis);
        } catch (KvonceException e) {
            note(e);
        }
    }

    void start() {
        cluster.registrations.add(this);
        Cluster.THREADS.execute(() -> {
            while (lifetime.pause(ttlMillis / RENEWALS_PER_TTL - lifetime.sinceRenewal())) {
                if (!hasEphemeralKeys && window.endIfIdle(lifetime, IDLE_MILLIS)) {
                    close(BACKGROUND_CALL_MILLIS);
                } else {
                    renew();
                }
            }
            cluster.registrations.remove(this);
        });
    }

    private void renew() {
        AtomicReference<Lifetime.Moment> sent = new AtomicReference<>();
        Request<Json> request = identity.keepalive(() -> {
            lifetime.check(); // Renewing would keep keys alive whose loss was already reported.
            sent.set(Lifetime.Moment.now());
            return window.firstOutstanding();
        });
        try {
            request.call(cluster, Math.min(lifetime.remaining(), BACKGROUND_CALL_MILLIS));
            lifetime.extend(sent.get());
        } catch (KvonceException e) {
            note(e);
            lifetime.pause(retryMillis);
        }
    }

    /** Cancels the writes whose callers have stopped waiting, on one thread however many there are. */
    void resolveInBackground() {
        if (pendingResolutions.getAndIncrement() == 0) {
            Cluster.THREADS.execute(() -> {
                do {
                    resolveAbandoned();
                } while (pendingResolutions.decrementAndGet() > 0);
            });
        }
    }

    private void resolveAbandoned() {
        while (!lifetime.isLost()) {
            Optional<SessionWrite> write = window.oldest(SessionWrite::isAbandoned);
            if (write.isEmpty()) {
                return;
            }
            try {
                write.get().cancel(Durations.now() + Math.min(ttlMillis, BACKGROUND_CALL_MILLIS));
            } catch (KvonceException e) {
                lifetime.pause(retryMillis);
            }
        }
    }

    /** Gives writes half of the timeout to finish, then signals every loss, and then causes it. */
    static void closeAll(List<Registration> all, long timeoutMillis) {
        long start = Durations.now();
        while (all.stream().anyMatch(each -> !each.window.isEmpty() && !each.lifetime.isLost())) {
            if (Durations.now() >= start + timeoutMillis / 2 || !Durations.sleep(DRAIN_POLL_MILLIS)) {
                break;
            }
        }
        all.forEach(each -> each.lifetime.end("the session was closed"));
        all.forEach(each -> each.close(Durations.until(start + timeoutMillis)));
    }

    private void close(long timeoutMillis) {
        if (closed.getAndSet(true)) {
            return;
        }
        Request<Json> request = identity.request("close");
        request.shielded = true; // An interrupt is the usual way to stop a worker that holds keys.
        request.stamp = () ->
                (window.isEmpty() ? "" : "&unresolved") + "&first_outstanding=" + window.firstOutstanding();
        try {
            request.call(cluster, timeoutMillis);
        } catch (KvonceException e) {
            if (!isOver(e)) {
                String text = "could not close a session, so it expires after {0} s: {1}";
                Cluster.LOG.log(Level.WARNING, text, ttlMillis / 1000, e.getMessage());
            }
        }
    }
}
