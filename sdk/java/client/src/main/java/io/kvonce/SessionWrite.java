package io.kvonce;

import java.net.http.HttpResponse;
import java.util.concurrent.atomic.AtomicReference;
import org.jspecify.annotations.Nullable;

/** A session's transaction with a sequence number. It never moves to another registration. */
final class SessionWrite {
    // A harmless body for the request that cancels a write, if the nodes reject the write's own
    // body. If the write has already run, this body does not match the one that ran.
    private static final byte[] STAND_IN = Json.write(Txn.when(Compare.key("-").exists(true)).json());

    private enum Purpose { SEND, CANCEL }

    private record Settled(Session.@Nullable Result result, @Nullable KvonceException error) {}

    private final Registration registration;
    private final Txn txn;
    private final String salt = Bytes.hexToken();
    private final AtomicReference<@Nullable Settled> settled = new AtomicReference<>();
    private volatile byte[] body;
    private volatile long sequence;
    private volatile boolean abandoned;
    private volatile boolean denied; // whether the credentials were rejected for its last request

    SessionWrite(Registration registration, Txn txn) {
        this.registration = registration;
        this.txn = txn;
        this.body = Json.write(txn.json());
    }

    boolean isAbandoned() {
        return abandoned;
    }

    Session.Result send(long deadline) {
        try {
            enter(deadline);
            settle(submit(deadline), null);
        } catch (KvonceException e) {
            if (e.outcome() == Outcome.UNKNOWN) {
                abandoned = true;
                registration.resolveInBackground();
                throw claim(e);
            }
            // A write that is still refused has reached no server, or only a restored cluster.
            settle(null, isDecided(e) ? e : e.restate(Outcome.NOT_APPLIED, ""));
        }
        return result();
    }

    /** Returns the write's result if it was applied. Otherwise it makes sure that it never is. */
    Session.Result resolve(long deadline) {
        if (settled.get() == null) {
            cancel(deadline);
        }
        return result();
    }

    /** Settles the write, or throws if a later call may still learn its outcome. */
    void cancel(long deadline) {
        try {
            settle(call(Purpose.CANCEL, deadline), null);
        } catch (KvonceException e) {
            String context = "the write may have been applied, and cancelling it failed: ";
            KvonceException error = isDecided(e) ? e : e.restate(Outcome.UNKNOWN, context);
            boolean permanent = isDecided(e) || Registration.isOver(e) || e.hasStatus(400, 409, 413, 422);
            if (!permanent && settled.get() == null) {
                throw claim(error);
            }
            settle(null, error);
        }
    }

    private void enter(long deadline) {
        Window window = registration.window;
        while (sequence == 0 && !registration.lifetime.isLost()) {
            if (window.isFull()) {
                window.oldest(write -> write.abandoned && write.denied).ifPresent(write -> write.unblock(deadline));
            }
            try {
                sequence = window.tryEnter(this, Math.min(registration.retryMillis, Durations.until(deadline)));
            } catch (InterruptedException e) {
                throw KvonceException.notSent(e);
            }
            if (sequence == 0 && Durations.now() >= deadline) {
                String text = "timed out behind the session's unresolved writes";
                throw KvonceException.notApplied("WINDOW_FULL", text, null);
            }
        }
        // Checking after entering ensures that a concurrent close either counts the write or stops it.
        if (registration.lifetime.isLost()) {
            throw KvonceException.notApplied("CLIENT_EXPIRED", "the registration has ended", null).withStatus(410);
        }
    }

    /** Tries rejected credentials again for a write that waits behind this one, and throws its error. */
    private void unblock(long deadline) {
        try {
            cancel(deadline);
        } catch (KvonceException e) {
            if (e.hasStatus(401, 403)) {
                throw e.restate(Outcome.NOT_APPLIED, "the session is blocked by an earlier write: ");
            }
        }
    }

    private Session.Result submit(long deadline) {
        try {
            return call(Purpose.SEND, deadline);
        } catch (KvonceException e) {
            // The cluster was restored, and the new cluster's log does not contain this write.
            boolean restored = e.is("WRONG_CLUSTER") && e.status == 410;
            if (e.outcome() != Outcome.REFUSED || e.status == 0 || restored) {
                throw e;
            }
            return confirm(e, deadline);
        }
    }

    /** Cancels a refused write, because a proxy may have sent an earlier copy. */
    private Session.Result confirm(KvonceException refusal, long deadline) {
        if (refusal.hasStatus(400, 413, 501)) {
            body = STAND_IN;
        }
        try {
            return call(Purpose.CANCEL, deadline);
        } catch (KvonceException e) {
            if (isDecided(e)) {
                throw e.is("CANCELLED") ? refusal.restate(Outcome.NOT_APPLIED, "") : e;
            }
            throw refusal.restate(Outcome.UNKNOWN, "the write was refused, but a proxy may have sent another copy: ");
        }
    }

    private Session.Result call(Purpose purpose, long deadline) {
        Write<Session.Result> write = new Write<>("POST", "/v1/txn", body, this::read, txn.hasConditions());
        SequencedCall<Session.Result> call = new SequencedCall<>(
                registration.identity, write, salt, () -> sequence, registration.window::firstOutstanding);
        try {
            return switch (purpose) {
                case SEND -> call.send(registration.cluster, Durations.until(deadline));
                case CANCEL -> call.cancel(registration.cluster, Durations.until(deadline));
            };
        } catch (KvonceException e) {
            registration.note(e);
            denied = e.hasStatus(401, 403);
            throw e;
        }
    }

    private Session.Result read(HttpResponse<byte[]> response) {
        Txn.Result result = Txn.Result.read(Json.parse(response.body()));
        Lifetime lifetime = null;
        if (txn.setsEphemeralKeys(result.succeeded())) {
            registration.hasEphemeralKeys = true;
            lifetime = registration.lifetime;
        }
        return new Session.Result(result.succeeded(), result.results(), result.revision(), lifetime);
    }

    private void settle(Session.@Nullable Result result, @Nullable KvonceException error) {
        // The first result stands: a concurrent cancellation may only find the write acknowledged.
        settled.compareAndSet(null, new Settled(result, error));
        registration.window.leave(sequence);
    }

    private Session.Result result() {
        Settled end = settled.get();
        if (end.error != null) { // Each caller gets a copy with its own stack trace.
            throw claim(end.error.restate(end.error.outcome(), ""));
        }
        return end.result;
    }

    private KvonceException claim(KvonceException error) {
        error.write = this;
        return error;
    }

    private static boolean isDecided(KvonceException error) {
        return error.outcome() == Outcome.APPLIED || error.outcome() == Outcome.NOT_APPLIED;
    }
}
