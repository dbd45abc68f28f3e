package io.kvonce;

import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/** Pages through one kind of events in passes. Only the relay's thread changes it. */
final class Scan {
    static final long UNBOUNDED = Long.MAX_VALUE;
    static final int PAGE_ROWS = 200; // the limit in the statements
    // A cooldown after each pass keeps a backlog that cannot be sent from loading the database.
    private static final int COOLDOWN_FACTOR = 4;
    private static final long MAX_COOLDOWN_NANOS = 5_000_000_000L;
    // This gives new batches time to end, because "oldest" reads past every event of a busy key.
    private static final long UNINDEXED_COOLDOWN_NANOS = 250_000_000;

    /** These are also the names of the statements. */
    enum Kind { DUE, UNORDERED, KEYS, OLDEST }

    private record Cursor(long afterId, long afterTime, String fromKey) { }

    final Kind kind;
    boolean midPass;
    boolean skipCooldown; // set when a page's batches have made progress
    long upperBound; // ends the pass, although events keep arriving
    // These are the next page's cursor, in the fields that the kind needs.
    String fromKey = "";
    private long afterId;
    private long afterTime;
    private Cursor previous = new Cursor(0, 1, "");
    private boolean repeating; // The next page is the previous one, and is not urgent.
    private long readNanos;
    private long cooldownUntil = System.nanoTime();

    private Scan(Kind kind) {
        this.kind = kind;
    }

    static List<Scan> all(boolean indexed) {
        return (indexed ? Stream.of(Kind.DUE, Kind.UNORDERED, Kind.KEYS) : Stream.of(Kind.DUE, Kind.OLDEST))
                .map(Scan::new).toList();
    }

    boolean hasMore() {
        return !repeating && (midPass || skipCooldown);
    }

    boolean isCoolingDown() {
        return !midPass && !skipCooldown && System.nanoTime() - cooldownUntil < 0;
    }

    /** Returns the next page's arguments, and starts a pass if necessary. */
    @Nullable Object[] arguments(SqlOutbox outbox) {
        if (!midPass) {
            skipCooldown = false;
            upperBound = UNBOUNDED;
            fromKey = "";
            afterId = 0;
            afterTime = 1;
            readNanos = 0;
        }
        previous = new Cursor(afterId, afterTime, fromKey);
        repeating = false;
        Object name = outbox.text(outbox.name);
        return switch (kind) {
            case DUE -> new Object[] {name, afterTime, afterTime, afterId, upperBound};
            case UNORDERED -> new Object[] {name, afterId, upperBound};
            case KEYS -> new Object[] {name, outbox.text(fromKey), upperBound};
            case OLDEST -> new Object[] {name};
        };
    }

    /** Moves past a page, and returns the rows to use. */
    List<Row> advance(List<Row> rows) {
        midPass = rows.size() == PAGE_ROWS && kind != Kind.OLDEST;
        if (!midPass) {
            return rows;
        }
        Row last = rows.get(PAGE_ROWS - 1);
        afterId = last.id;
        afterTime = last.retryAt;
        if (kind != Kind.KEYS) {
            return rows;
        }
        String lastKey = Objects.requireNonNull(last.orderKey);
        int first = rows.stream().map(row -> row.orderKey).toList().indexOf(lastKey);
        // A key near the end of a page would get only a few events in each pass, so it starts the
        // next page.
        if (first > PAGE_ROWS / 2) {
            fromKey = lastKey;
            return rows.subList(0, first);
        }
        fromKey = lastKey + "\1"; // the smallest later key, because keys have no NUL
        return rows;
    }

    /** Keeps events that will soon be admitted from waiting for the rest of a long pass. */
    void repeatPage() {
        if (midPass) {
            afterId = previous.afterId();
            afterTime = previous.afterTime();
            fromKey = previous.fromKey();
            repeating = true;
        }
    }

    /** Sets the cooldown that follows if the page was the pass's last. */
    void addReadTime(long nanos, boolean foundRows) {
        readNanos += nanos;
        long least = kind == Kind.OLDEST && foundRows ? UNINDEXED_COOLDOWN_NANOS : 0;
        cooldownUntil = System.nanoTime() + Math.max(least, Math.min(COOLDOWN_FACTOR * readNanos, MAX_COOLDOWN_NANOS));
    }
}
