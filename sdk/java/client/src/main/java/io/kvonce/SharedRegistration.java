package io.kvonce;

import java.util.NavigableMap;
import java.util.OptionalLong;
import java.util.TreeMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicBoolean;
import org.jspecify.annotations.Nullable;

/**
 * The registration with which the clients of one scope number their writes. Nothing renews or closes
 * it. Once it is unusable, new writes take another, and the cluster lets it expire.
 */
final class SharedRegistration {
    /** A secret that was never registered is dropped after this long, so that the table stays small. */
    private static final long UNREGISTERED_MILLIS = 60_000;
    /** After the cluster has rejected the registration, writes do not ask again for this long. */
    private static final long REJECTED_MILLIS = 1000;
    /** An unresolved write keeps all later responses in the cluster, so only this many may follow it. */
    private static final int WRITES_AFTER_UNRESOLVED = 64;
    /** More than this is acknowledged at once, because the process may never write again. */
    private static final int LARGE_RESPONSE_BYTES = 4096;
    /** What the cluster counts for each response, besides its bytes. */
    private static final int RESPONSE_OVERHEAD = 128;

    final String secret = Bytes.hexToken();
    /** Whether a call has started to register. */
    final AtomicBoolean requested = new AtomicBoolean();
    final CountDownLatch requestEnded = new CountDownLatch(1);

    /** The size of each response that no request has acknowledged, by sequence number. */
    private final NavigableMap<Long, Integer> storedBytes = new TreeMap<>();
    private @Nullable Identity identity;
    private @Nullable String rejection;
    /** Has the time at which each outstanding write was sent. The cluster's window replaces this one. */
    private SequenceNumbers<Lifetime.Moment> numbers = new SequenceNumbers<>(1);
    private Lifetime.Moment idleSince = Lifetime.Moment.now();
    private long idleLimitMillis = UNREGISTERED_MILLIS;
    private long lastSequence = Long.MAX_VALUE;
    private boolean retired;

    /** Returns null until the cluster has accepted the registration. */
    synchronized @Nullable Identity identity() {
        return identity;
    }

    /** Returns why the cluster rejected the registration, or null. */
    synchronized @Nullable String rejection() {
        return rejection;
    }

    synchronized boolean isPending() {
        return identity == null && rejection == null;
    }

    /** Records the response to a registration. Concurrent first writes get the same one. */
    synchronized void accept(Identity.Terms terms, Lifetime.Moment arrived) {
        if (identity == null) {
            identity = terms.identity();
            rejection = null;
            numbers = new SequenceNumbers<>(terms.window());
            idleSince = arrived;
            idleLimitMillis = terms.ttlMillis() / 2;
        }
    }

    /** Records a rejected registration, unless a concurrent one has succeeded. */
    synchronized void reject(String reason) {
        if (identity == null) {
            rejection = reason;
            idleSince = Lifetime.Moment.now();
            idleLimitMillis = REJECTED_MILLIS;
        }
    }

    synchronized boolean isUsable() {
        boolean hasNumbers = !numbers.isFull() && numbers.next() <= lastSequence;
        return !retired && hasNumbers && idleSince.age() < idleLimitMillis;
    }

    /** Returns the number for a write that is about to be sent, or nothing if this has become unusable. */
    synchronized OptionalLong assign(Lifetime.Moment sent) {
        if (!isUsable()) {
            return OptionalLong.empty();
        }
        storedBytes.headMap(numbers.firstOutstanding()).clear(); // The write's request acknowledges them.
        return OptionalLong.of(numbers.assign(sent));
    }

    synchronized long firstOutstanding() {
        return numbers.firstOutstanding();
    }

    synchronized void settleApplied(long sequence, int responseBytes) {
        noteActivity(numbers.settle(sequence));
        storedBytes.put(sequence, responseBytes + RESPONSE_OVERHEAD);
        if (responseBytes > LARGE_RESPONSE_BYTES && lastSequence < Long.MAX_VALUE) {
            retire(); // An unresolved write would keep further ones too.
        }
    }

    /** Of concurrent writes, only the last one acknowledges their responses. */
    synchronized boolean needsAcknowledgment() {
        if (!numbers.outstanding().isEmpty()) {
            return false;
        }
        long totalBytes = storedBytes.values().stream().mapToLong(Integer::longValue).sum();
        return totalBytes > LARGE_RESPONSE_BYTES + RESPONSE_OVERHEAD;
    }

    /** Settles a write that will never be applied. Only one that reached the log has renewed the registration. */
    synchronized void settleNotApplied(long sequence, boolean reachedLog) {
        Lifetime.Moment sent = numbers.settle(sequence);
        if (reachedLog) {
            noteActivity(sent);
        }
    }

    /** Leaves a write outstanding, so that the cluster keeps its response for a repeat. */
    synchronized void leaveUnresolved() {
        long lastAssigned = numbers.next() - 1;
        lastSequence = Math.min(lastSequence, lastAssigned + WRITES_AFTER_UNRESOLVED);
    }

    synchronized void retire() {
        retired = true;
    }

    private void noteActivity(Lifetime.Moment sent) {
        if (sent.monotonic() >= idleSince.monotonic()) {
            idleSince = sent;
        }
    }
}
