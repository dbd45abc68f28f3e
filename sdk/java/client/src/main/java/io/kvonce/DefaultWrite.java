package io.kvonce;

import java.util.concurrent.TimeUnit;

/**
 * A client's write without an idempotency key. It takes a sequence number of the shared registration.
 * It uses a generated key instead only if the registry cannot take it, and it provably never ran.
 */
final class DefaultWrite<T> {
    private static final long ACKNOWLEDGE_MILLIS = 1000;
    /** Allows for a registration that is slower than the latest write. */
    private static final long WAIT_MARGIN_MILLIS = 100;

    private final Cluster cluster;
    private final Write<T> write;
    private final long deadline;
    /** A request that had less time would only make the outcome unknown. */
    private final long leastUsefulMillis;
    /** It is also the generated idempotency key. */
    private final String salt = Bytes.hexToken();
    private long sequence; // 0 until the write has left the client's queue

    /** Ends a call before its next attempt, because the registration has changed while it waited. */
    private static final class Superseded extends RuntimeException {
        private static final long serialVersionUID = 1;

        Superseded() {
            super(null, null, false, false);
        }
    }

    DefaultWrite(Cluster cluster, Write<T> write, long timeoutMillis) {
        this.cluster = cluster;
        this.write = write;
        deadline = Durations.now() + timeoutMillis;
        leastUsefulMillis = Math.min(100, timeoutMillis / 10);
    }

    /** Sends a transaction that only reads, so that the cluster stores nothing. */
    T read() {
        Request<T> request = write.request(Request.Kind.READ);
        request.commits = true;
        try {
            return request.call(cluster, Durations.until(deadline));
        } catch (KvonceException e) {
            if (e.is("IDEMPOTENCY_KEY_REQUIRED")) { // A node of version 0.11.0 takes it only as a write.
                return send();
            }
            throw e;
        }
    }

    T send() {
        try {
            write.request(Request.Kind.WRITE).checkSize(); // Such a write needs no registration to fail.
            return sendWithCurrentRegistration();
        } catch (KvonceException e) {
            // Without a ticket, the write never ran, so a repeat can use a new key.
            throw e.idempotencyKey == null ? e.withIdempotencyKey(salt) : e;
        }
    }

    private T sendWithCurrentRegistration() {
        while (true) {
            SharedRegistration registration = SharedRegistrations.current(cluster.scope);
            if (registration.isPending() && registration.requested.getAndSet(true)) {
                awaitOtherRequest(registration);
            }
            if (registration.isPending()) {
                register(registration);
            }
            String rejection = registration.rejection();
            if (rejection != null) {
                return fallBack(rejection);
            }
            try {
                return sendNumbered(registration);
            } catch (Superseded e) {
                continue;
            }
        }
    }

    /**
     * Waits briefly for the call that is registering. Otherwise each of a busy process's writes would
     * ask for every new registration. A client's first write does not wait.
     */
    private void awaitOtherRequest(SharedRegistration registration) {
        long delayMillis = cluster.writeDelayMillis.get(-1);
        if (delayMillis < 0) {
            return;
        }
        long waitMillis = Math.min(2 * delayMillis + WAIT_MARGIN_MILLIS, remainingMillis() / 2);
        try {
            registration.requestEnded.await(waitMillis, TimeUnit.MILLISECONDS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt(); // The next request then fails without being sent.
        }
    }

    /** Concurrent first writes all send the same secret, so that none depends on another. */
    private void register(SharedRegistration registration) {
        String name = Bytes.escape(Bytes.utf8("name", DefaultName.get()));
        Request<Identity.Terms> request = Identity.register("name=" + name, registration.secret);
        request.stamp = () -> {
            if (registration.identity() != null) {
                throw new Superseded();
            }
            return "";
        };
        try {
            Identity.Terms terms = request.call(cluster, remainingMillis());
            registration.accept(terms, Lifetime.Moment.now());
        } catch (Superseded e) {
            return;
        } catch (KvonceException e) {
            if (isRejection(e)) {
                registration.reject(describe(e));
            } else if (registration.identity() == null) {
                throw e.restate(Outcome.NOT_APPLIED, "");
            }
        } finally {
            registration.requestEnded.countDown();
        }
    }

    /** Returns whether the registry is full, or a node or gateway does not allow the registration. */
    private static boolean isRejection(KvonceException error) {
        boolean permanent = error.status >= 300 && error.status < 500 && !error.hasStatus(408, 429);
        return (permanent || error.hasStatus(507)) && !error.is("UNAUTHENTICATED");
    }

    private T sendNumbered(SharedRegistration registration) {
        SequencedCall<T> call = new SequencedCall<>(
                registration.identity(), write, salt, () -> number(registration), registration::firstOutstanding);
        call.markAsFirst();
        T result;
        try {
            result = call.sendWithoutWaiting(cluster, remainingMillis());
        } catch (KvonceException e) {
            if (sequence == 0) {
                throw e;
            }
            return recover(registration, call, e);
        }
        registration.settleApplied(sequence, call.responseBytes());
        acknowledgeIfNeeded(registration);
        return result;
    }

    /** Takes the number for the first attempt, so that writes in the client's queue do not fill the window. */
    private long number(SharedRegistration registration) {
        if (sequence == 0) {
            sequence = registration.assign(Lifetime.Moment.now()).orElseThrow(Superseded::new);
        }
        return sequence;
    }

    /** Frees the space of large responses. The process may never write again, which would do the same. */
    private void acknowledgeIfNeeded(SharedRegistration registration) {
        if (!registration.needsAcknowledgment()) {
            return;
        }
        Request<Json> keepalive = registration.identity().keepalive(registration::firstOutstanding);
        try {
            keepalive.call(cluster, Math.min(Durations.until(deadline), ACKNOWLEDGE_MILLIS));
        } catch (KvonceException e) {
            return; // The write is decided, and the responses expire with the registration.
        }
    }

    /** Falls back after a numbered write has failed, or throws the error for its caller. */
    private T recover(SharedRegistration registration, SequencedCall<T> call, KvonceException error) {
        if (endsRegistration(error)) {
            registration.retire();
        }
        // An interrupt may follow a refused attempt, of which a proxy may have sent another copy.
        KvonceException reviewed = error.is("NOT_SENT") ? error.restate(Outcome.REFUSED, "") : error;
        if (reviewed.outcome() == Outcome.NOT_APPLIED) {
            registration.settleNotApplied(sequence, call.wasRejectedByLog());
            acknowledgeIfNeeded(registration);
        } else {
            registration.leaveUnresolved();
        }
        if (registryCannotTake(call, reviewed)) {
            return fallBack(describe(call.causeOf(reviewed)));
        }
        if (reviewed.outcome() == Outcome.NOT_APPLIED && call.wasRejectedByLog()) {
            // A repeat must not give a declined write a second chance.
            throw reviewed.withIdempotencyKey(Ticket.ofDeclined(registration.identity(), sequence, salt).text());
        }
        if (reviewed.outcome() == Outcome.NOT_APPLIED) {
            throw reviewed;
        }
        Ticket ticket = new Ticket(registration.identity(), sequence, registration.firstOutstanding(), salt);
        throw qualify(call, reviewed).withIdempotencyKey(ticket.text());
    }

    private static boolean endsRegistration(KvonceException error) {
        return error.is("CLIENT_EXPIRED", "UNKNOWN_CLIENT", "WRONG_CLUSTER", "WRONG_SECRET", "STALE_SEQUENCE",
                "SEQUENCE_REUSED");
    }

    /** Returns whether the write failed only for the registry's own reasons, and provably never ran. */
    private static boolean registryCannotTake(SequencedCall<?> call, KvonceException error) {
        return switch (error.code()) {
            case "CLIENT_EXPIRED", "CANCELLED" -> error.outcome() == Outcome.NOT_APPLIED;
            // SEQUENCE_REUSED means that another copy of a VM snapshot has taken the number.
            case "WRONG_CLUSTER", "WRONG_SECRET", "SEQUENCE_REUSED" -> !call.hasUnansweredAttempt();
            default -> false;
        };
    }

    private KvonceException qualify(SequencedCall<T> call, KvonceException error) {
        // A tombstone records that a number was applied, but not which copy of the process used it.
        if (error.outcome() == Outcome.APPLIED && !call.hasUnansweredAttempt()) {
            return error.restate(Outcome.UNKNOWN, "another copy of this process may have used the sequence number: ");
        }
        return write.qualify(error);
    }

    private T fallBack(String reason) {
        long timeoutMillis = remainingMillis();
        FallbackWarning.note(reason);
        return KeyedWrite.withGeneratedKey(cluster, write, salt, timeoutMillis);
    }

    private static String describe(KvonceException error) {
        return error.detail() + " (" + error.code() + ")";
    }

    /** Returns the timeout of the next request. Call it only while the write has provably not run. */
    private long remainingMillis() {
        long remaining = deadline - Durations.now();
        if (remaining <= leastUsefulMillis) {
            throw KvonceException.notApplied("UNAVAILABLE", "timed out before the write could be sent", null);
        }
        return remaining;
    }
}
