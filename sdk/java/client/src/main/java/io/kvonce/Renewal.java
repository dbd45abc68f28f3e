package io.kvonce;

/** Keeps a grant's lease alive until it ends. */
final class Renewal implements Runnable {
    // A handler that hangs would otherwise keep its lease forever, without a trace.
    private static final long SLOW_HANDLER_MILLIS = 300_000;

    private final Delivery delivery;
    private final long fence;
    private final Lease lease;
    private boolean renewable = true;

    Renewal(Delivery delivery, long fence, Lease lease) {
        this.delivery = delivery;
        this.fence = fence;
        this.lease = lease;
    }

    @Override
    public void run() {
        long warnAt = Durations.now() + SLOW_HANDLER_MILLIS;
        try {
            long delay = lease.untilRenewal();
            while (renewable && !lease.await(Math.max(1, delay))) {
                if (Durations.now() > warnAt) {
                    warnAt = Long.MAX_VALUE;
                    Cluster.warn("still renewing the lease", delivery.message, "its handler has run for 5 minutes");
                }
                delay = extend() ? lease.untilRenewal() : lease.remaining() / 3;
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    /** Started on the remainder of a lease, the handler might be stopped after a side effect. */
    void renewIfLate() {
        if (lease.untilRenewal() > 0) {
            return;
        }
        boolean extended = extend();
        if (!extended && renewable) {
            lease.end();
        }
    }

    private boolean extend() {
        try {
            return LeaseLength.request(delivery.cluster, delivery.options, this::extendBy);
        } catch (KvonceException e) {
            if (lease.remaining() > 0) {
                Cluster.warn("cannot renew the lease", delivery.message, e.getMessage());
            }
            if (e.is("NOT_EXTENDED")) { // The lease remains valid until its deadline.
                renewable = false;
            } else if (e.status == 409) {
                lease.end();
            }
        }
        return false;
    }

    private boolean extendBy(long leaseMillis) {
        long timeout = Math.min(lease.remaining(), delivery.timeoutMillis);
        if (timeout == 0) {
            return false;
        }
        Request<Decision> request = delivery.grantRequest("extend", fence, Json.of("lease_ms", leaseMillis));
        Decision decision = request.call(delivery.cluster, timeout);
        if (decision.isGranted()) {
            lease.prolong(request.sentAt, decision.leaseMillis());
        } else if (decision.isCompleted()) {
            lease.end();
        }
        return decision.isGranted();
    }
}
