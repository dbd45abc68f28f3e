package io.kvonce;

import java.util.Collection;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;

/**
 * The sequence numbers of a registration. Its owner must hold a lock.
 *
 * @param <W> what the owner keeps about each write that it must not acknowledge yet
 */
final class SequenceNumbers<W> {
    private final TreeMap<Long, W> outstanding = new TreeMap<>();
    private final long window;
    private long next = 1;

    SequenceNumbers(long window) {
        this.window = window;
    }

    /** Returns the write's number. The window must not be full. */
    long assign(W write) {
        outstanding.put(next, write);
        return next++;
    }

    /**
     * Lets the next request acknowledge a write, which also stops it from ever running. Returns the
     * write, or null if it was not outstanding.
     */
    @Nullable W settle(long sequence) {
        return outstanding.remove(sequence);
    }

    long next() {
        return next;
    }

    long firstOutstanding() {
        return outstanding.isEmpty() ? next : outstanding.firstKey();
    }

    boolean isFull() {
        return next - firstOutstanding() >= window;
    }

    /** Returns the outstanding writes, from the oldest. */
    Collection<W> outstanding() {
        return outstanding.values();
    }
}
