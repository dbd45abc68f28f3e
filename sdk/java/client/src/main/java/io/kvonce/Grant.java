package io.kvonce;

import java.util.Set;
import java.util.concurrent.Callable;
import java.util.function.Supplier;

/** The right to run the handler for a message. It records how that handler ended. */
final class Grant {
    // The statuses with which the cluster rejects a transaction. The first group is the message's fault.
    private static final Set<Integer> TXN_FAILED = Set.of(400, 409, 412, 413);
    private static final Set<Integer> TXN_BLOCKED = Set.of(403, 501, 507);
    // A denied completion counts too, because a new token or role lets it succeed.
    private static final Set<Integer> OUTAGE = Set.of(0, 401, 403, 408, 429, 500, 502, 503, 504);

    private final Delivery delivery;
    private final OnceOptions options;
    private final long failures;
    private final Lease lease;
    private final Renewal renewal;
    private final Attempt attempt;
    private final long start = Verdict.tick();

    Grant(Delivery delivery, Decision granted, long sentAt) {
        this.delivery = delivery;
        options = delivery.options;
        failures = granted.failures();
        lease = new Lease(sentAt, granted.leaseMillis());
        renewal = new Renewal(delivery, granted.fence(), lease);
        String key = Delivery.downstreamKey(delivery.consumer, delivery.message.key);
        attempt = new Attempt(key, granted.fence(), granted.attempts(), granted.maybeSent(), lease);
    }

    /** Renews a lease that arrived late. If the handler must not start, it gives the grant back. */
    boolean prepare() {
        renewal.renewIfLate();
        if (lease.remaining() > 0 && !Thread.currentThread().isInterrupted()) {
            return true;
        }
        end("abandon", Json.of("not_sent", true));
        return false;
    }

    <T, E extends Throwable> Receipt<T> run(Serializer<T> serializer, Client.ResultHandler<T, E> handler) throws E {
        Cluster.THREADS.execute(renewal);
        T value;
        try {
            value = attempt.run(handler);
        } catch (Throwable e) {
            // A shutdown or the loss of the lease is not the message's fault.
            boolean interrupted = e instanceof InterruptedException || Thread.currentThread().isInterrupted();
            boolean counts = !interrupted && lease.remaining() > 0;
            lease.end();
            if (e instanceof Declined declined && declined.belongsTo(start)) {
                return complete(serializer, () -> Results.encode(declined));
            }
            fail(e, counts);
            if (e instanceof Declined || e instanceof KvonceException && !attempt.threw(e)) {
                throw KvonceException.unknown("HANDLER_FAILED", "the handler failed: " + e, e);
            }
            throw e;
        }
        lease.end();
        return complete(serializer, () -> Results.encode(serializer, value));
    }

    /** Records the result, even if the lease has expired, and returns it as duplicates get it. */
    private <T> Receipt<T> complete(Serializer<T> serializer, Callable<byte[]> encode) {
        byte[] stored;
        try {
            stored = encode.call();
        } catch (Exception | StackOverflowError e) { // Whatever is wrong with it, the work must not run again.
            persist(() -> store(Bytes.EMPTY));
            throw Results.unavailable("RESULT_NOT_STORED", "its result cannot be encoded and was not stored: " + e, e);
        }
        Decision decision = persist(() -> store(stored));
        return new Receipt<>(Receipt.Status.APPLIED, Results.decode(serializer, stored, false), decision.txn());
    }

    /** Completes the message with its transaction. The result may be left out, but never that. */
    private Decision store(byte[] result) {
        Json txn = attempt.stagedFields();
        try {
            return call("complete", new Json().putBytes("result", result).putAll(txn)).requireCompleted();
        } catch (KvonceException e) {
            if (result.length > 0 && (e.status == 413 || e.is("RESULT_TOO_LARGE", "COMMAND_TOO_LARGE"))) {
                store(Bytes.EMPTY);
                throw Results.unavailable("RESULT_TOO_LARGE", "its result is too large and was not stored", e);
            }
            boolean blocked = TXN_BLOCKED.contains(e.status) || e.is("UNKNOWN_COMMAND");
            boolean rejected = blocked || TXN_FAILED.contains(e.status) || e.is("NOT_FOUND");
            if (txn.has("txn") && rejected && !e.is("FENCED", "DEAD", "STALE", "UNCERTAIN")) {
                fail(e, !blocked);
                String text = "the handler ran, but its transaction was rejected: " + e.getMessage();
                throw KvonceException.unknown("HANDLER_FAILED", text, e);
            }
            // The error's own outcome describes only the request, but the handler has run.
            throw new KvonceException(e.code(), Outcome.UNKNOWN, e.status == 409 ? e.action() : Action.RETRY,
                    "the handler ran, but its completion was not confirmed: " + e.detail(), e).withStatus(e.status);
        }
    }

    /** Ends the grant after a failure. Throws DEAD if that dead-letters the message. */
    private void fail(Throwable error, boolean counts) {
        boolean giveUp = error instanceof GiveUp verdict && verdict.belongsTo(start);
        boolean notSent = (giveUp ? error.getCause() : error) instanceof NotSent verdict && verdict.belongsTo(start);
        if (error instanceof Verdict verdict) {
            verdict.markHandled();
        }
        String reason = Bytes.label(error.toString());
        // The cluster counts every failure that has a reason.
        boolean excused = notSent && error instanceof NotSent verdict && !verdict.counts();
        Json counted = Json.of("reason", !excused && (counts || options.maxAttempts == 0) ? reason : "");
        boolean exhausted = counts && !excused && options.maxAttempts > 0 && failures + 1 >= options.maxAttempts;
        if (notSent || options.rerunnable) {
            if (giveUp) {
                deadLetter(reason, error);
            } else if (exhausted && !attempt.maybeSent()) {
                deadLetter(Bytes.label("attempts exhausted (limit " + options.maxAttempts + "): " + reason), error);
            } else {
                end("abandon", counted.put("not_sent", true));
            }
        } else if (options.windowMillis > 0 && !giveUp) {
            end("release", counted);
        } else {
            end("abandon", Json.of("reason", reason));
        }
    }

    private void deadLetter(String reason, Throwable cause) {
        if (end("abandon", delivery.bodyField().put("not_sent", true).put("give_up", true).put("reason", reason))) {
            String text = "the message was dead-lettered: " + reason;
            throw new KvonceException("DEAD", Outcome.NOT_APPLIED, Action.DEAD_LETTER, text, cause);
        }
    }

    /** Reports whether the message is now dead. An error must not replace the handler's exception. */
    private boolean end(String call, Json fields) {
        try {
            return persist(() -> report(call, fields));
        } catch (KvonceException e) {
            Cluster.warn("cannot end the grant", delivery.message, e.getMessage());
            return false;
        }
    }

    private boolean report(String call, Json fields) {
        try {
            return call(call, fields).status().equals("dead");
        } catch (KvonceException e) {
            if (e.is("UNCERTAIN", "FENCED")) {
                return false; // The grant has ended.
            } else if (!e.is("INBOX_FULL") || !fields.has("give_up")) {
                throw e;
            }
            Cluster.warn("cannot store the dead letter", delivery.message, e.getMessage());
            return report(call, Json.of("not_sent", true).put("reason", fields.get("reason")));
        }
    }

    /**
     * Runs a step that ends the grant. If an outage defeats it, it is also repeated in the background:
     * the cluster accepts it even after the lease has expired, until another worker takes over.
     */
    private <R> R persist(Supplier<R> step) {
        try {
            return step.get();
        } catch (KvonceException e) {
            if (isOutage(e)) {
                delivery.cluster.keepReporting(delivery.message, () -> settles(step));
            }
            throw e;
        }
    }

    private boolean settles(Supplier<?> step) {
        try {
            step.get();
        } catch (KvonceException e) {
            if (isOutage(e)) {
                return false;
            }
            Cluster.warn("stopped trying to end the grant", delivery.message, e.getMessage());
        }
        return true;
    }

    private static boolean isOutage(KvonceException e) {
        return OUTAGE.contains(e.status) && e.action() == Action.RETRY && !e.is("HANDLER_FAILED");
    }

    private Decision call(String call, Json fields) {
        return delivery.call(call, attempt.fence(), fields, delivery.timeoutMillis);
    }
}
