package io.kvonce;

import java.util.function.LongFunction;

/**
 * Chooses how long a lease to request. A lease counts from when its request was sent, so the wait in
 * a busy cluster's queue uses it up. If the same lease were requested again, no handler would start,
 * and each retry would lengthen the queue.
 */
final class LeaseLength {
    // This lets a grant arrive before its first renewal is due, at a third of its lease.
    private static final long DELAYS_PER_LEASE = 4;
    private static final long MAX_LENGTHENED_MILLIS = 45_000;

    private LeaseLength() {}

    /** Calls send with the lease in milliseconds, and again if the cluster's limit requires a shorter one. */
    static <T> T request(Cluster cluster, OnceOptions options, LongFunction<T> send) {
        long chosen = choose(cluster, options);
        try {
            return send.apply(chosen);
        } catch (KvonceException e) {
            if (!e.is("INVALID_COMMAND") || !e.detail().contains("lease_ms") || e.limit == 0) {
                throw e;
            }
            cluster.leaseLimitMillis.note(e.limit);
            long shorter = choose(cluster, options);
            if (shorter >= chosen) {
                throw e;
            }
            return send.apply(shorter);
        }
    }

    private static long choose(Cluster cluster, OnceOptions options) {
        if (options.leaseMillis == 0) { // the cluster's default
            return 0;
        }
        long wanted = Math.min(DELAYS_PER_LEASE * cluster.writeDelayMillis.get(0), MAX_LENGTHENED_MILLIS);
        long clusterLimit = cluster.leaseLimitMillis.get(Long.MAX_VALUE);
        // A lease must fit in the idempotency window, of which the allowed clock skew takes at most half.
        long windowLimit = options.windowMillis > 0 ? options.windowMillis / 2 : Long.MAX_VALUE;
        return Math.max(options.leaseMillis, Math.min(wanted, Math.min(clusterLimit, windowLimit)));
    }
}
