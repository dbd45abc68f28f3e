package io.kvonce;

import org.jspecify.annotations.Nullable;

/**
 * The grant that an unanswered "begin" may acquire, even after the call has failed. Left to expire,
 * it would make the message uncertain. Repeating the request reveals its fencing token. No handler
 * ever runs under that owner, so "not sent" is always true.
 */
final class Orphan {
    // A busy cluster would respond to no shorter call.
    private static final long BACKGROUND_MILLIS = 10_000;

    private final Delivery delivery;
    private final Request<Decision> begin;
    private @Nullable Decision granted;
    private int successes;

    Orphan(Delivery delivery, Request<Decision> begin) {
        this.delivery = delivery;
        this.begin = begin;
        begin.shielded = true;
        begin.urgent = true;
    }

    void giveBack() {
        if (tryOnce(Math.min(delivery.timeoutMillis, 5000))) {
            return;
        }
        begin.urgent = false; // Background retries must leave the slots to renewals.
        // A short lease may start only after a stall, so this lasts at least the default lease.
        long deadline = Durations.now() + Math.max(delivery.options.leaseMillis, 60_000);
        // A node that resumes may apply a queued "begin" just after the first success.
        delivery.cluster.keepReturning(
                delivery.message, () -> tryOnce(BACKGROUND_MILLIS) && ++successes == 2 || Durations.now() > deadline);
    }

    /** Reports whether the owner now holds no grant. */
    private boolean tryOnce(long timeout) {
        try {
            Decision decision = granted == null ? begin.call(delivery.cluster, timeout) : granted;
            if (decision.isGranted()) {
                granted = decision;
                delivery.call("abandon", decision.fence(), Json.of("not_sent", true), timeout);
            }
        } catch (KvonceException e) {
            if (e.status != 409 && e.status != 422) {
                return false;
            }
        }
        granted = null;
        return true;
    }
}
