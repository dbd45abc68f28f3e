package io.kvonce;

import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;
import org.jspecify.annotations.Nullable;

/** Registers a session when it first writes, and again after its registration has ended. */
final class Registrar {
    private static final int MAX_RESENDS = 3;

    private final Cluster cluster;
    private final String query;
    private final ReentrantLock registering = new ReentrantLock();
    private volatile @Nullable Registration current;
    private volatile boolean closed;

    Registrar(Cluster cluster, String query) {
        this.cluster = cluster;
        this.query = query;
    }

    /** Sends a transaction. It moves to a new registration only if it can never run under the old. */
    Session.Result write(Txn txn, long deadline) {
        for (int resends = 0; ; resends++) {
            SessionWrite write = new SessionWrite(registration(deadline), txn);
            try {
                return write.send(deadline);
            } catch (KvonceException e) {
                if (!Registration.isOver(e) || e.outcome() != Outcome.NOT_APPLIED || resends == MAX_RESENDS) {
                    throw e;
                }
            }
        }
    }

    private Registration registration(long deadline) {
        try {
            if (Durations.now() > deadline || !registering.tryLock(Durations.until(deadline), TimeUnit.MILLISECONDS)) {
                throw KvonceException.notApplied("UNAVAILABLE", "timed out while registering the session", null);
            }
        } catch (InterruptedException e) {
            throw KvonceException.notSent(e);
        }
        try {
            checkOpen();
            Registration registration = current;
            return registration == null || registration.lifetime.isLost() ? replace(deadline) : registration;
        } finally {
            registering.unlock();
        }
    }

    private Registration replace(long deadline) {
        Registration registration = register(deadline);
        registration.restartIfLate(Durations.until(deadline));
        current = registration;
        registration.start();
        try {
            checkOpen();
        } catch (KvonceException e) { // A concurrent close may have missed this registration.
            close(Durations.until(deadline));
            throw e;
        }
        return registration;
    }

    private Registration register(long deadline) {
        Lifetime.Moment sent = Lifetime.Moment.now();
        Request<Identity.Terms> request = Identity.register(query, Bytes.hexToken());
        request.stamp = () -> {
            checkOpen();
            return "";
        };
        try {
            return new Registration(cluster, request.call(cluster, Durations.until(deadline)), sent);
        } catch (KvonceException e) {
            throw e.restate(Outcome.NOT_APPLIED, "");
        }
    }

    private void checkOpen() {
        cluster.checkOpen();
        if (closed) {
            throw KvonceException.notApplied("CLIENT_CLOSED", "the session is closed", null);
        }
    }

    void close(long timeoutMillis) {
        closed = true;
        Registration registration = current;
        if (registration != null) {
            Registration.closeAll(List.of(registration), timeoutMillis);
        }
    }
}
