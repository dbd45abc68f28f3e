package io.kvonce;

import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/** Pages through one kind of events in laps. Only the relay's thread changes it. */
final class Walk {
    static final long NO_TOP = Long.MAX_VALUE;
    static final int PAGE_ROWS = 200; // the limit in the statements
    // A rest after each lap prevents a backlog that cannot be sent from keeping the database busy.
    private static final int REST_FACTOR = 4;
    private static final long MAX_REST_NANOS = 5_000_000_000L;
    // This gives new chains time to end, because "oldest" passes every event of a busy key.
    private static final long UNINDEXED_REST_NANOS = 250_000_000;

    /** These are also the names of the statements. */
    enum Kind { DUE, UNORDERED, KEYS, OLDEST }

    private record Position(long afterId, long afterTime, String fromKey) { }

    final Kind kind;
    boolean midLap;
    boolean wanted; // skips the rest after this lap, because its chains have made progress
    long top; // ends the lap, although events keep arriving
    // These are the next page's position, in the fields that the kind needs.
    String fromKey = "";
    private long afterId;
    private long afterTime;
    private Position previous = new Position(0, 1, "");
    private boolean repeating; // The next page is the previous one, and is not urgent.
    private long readNanos;
    private long restUntil = System.nanoTime();

    private Walk(Kind kind) {
        this.kind = kind;
    }

    static List<Walk> all(boolean indexed) {
        return (indexed ? Stream.of(Kind.DUE, Kind.UNORDERED, Kind.KEYS) : Stream.of(Kind.DUE, Kind.OLDEST))
                .map(Walk::new).toList();
    }

    boolean hasMore() {
        return !repeating && (midLap || wanted);
    }

    boolean isResting() {
        return !midLap && !wanted && System.nanoTime() - restUntil < 0;
    }

    /** Returns the next page's arguments, and starts a lap if necessary. */
    @Nullable Object[] arguments(SqlOutbox outbox) {
        if (!midLap) {
            wanted = false;
            top = NO_TOP;
            fromKey = "";
            afterId = 0;
            afterTime = 1;
            readNanos = 0;
        }
        previous = new Position(afterId, afterTime, fromKey);
        repeating = false;
        Object name = outbox.text(outbox.name);
        return switch (kind) {
            case DUE -> new Object[] {name, afterTime, afterTime, afterId, top};
            case UNORDERED -> new Object[] {name, afterId, top};
            case KEYS -> new Object[] {name, outbox.text(fromKey), top};
            case OLDEST -> new Object[] {name};
        };
    }

    /** Moves past a page, and returns the rows to use. */
    List<Row> advance(List<Row> rows) {
        midLap = rows.size() == PAGE_ROWS && kind != Kind.OLDEST;
        if (!midLap) {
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
        // A key near the end of a page would get only a few events in each lap, so it starts the next page.
        if (first > PAGE_ROWS / 2) {
            fromKey = lastKey;
            return rows.subList(0, first);
        }
        fromKey = lastKey + "\1"; // the smallest later key, because keys have no NUL
        return rows;
    }

    /** Keeps events that will soon be admitted from waiting for the rest of a long lap. */
    void repeatPage() {
        if (midLap) {
            afterId = previous.afterId();
            afterTime = previous.afterTime();
            fromKey = previous.fromKey();
            repeating = true;
        }
    }

    /** Sets the rest that follows if the page was the lap's last. */
    void addReadTime(long nanos, boolean foundRows) {
        readNanos += nanos;
        long least = kind == Kind.OLDEST && foundRows ? UNINDEXED_REST_NANOS : 0;
        restUntil = System.nanoTime() + Math.max(least, Math.min(REST_FACTOR * readNanos, MAX_REST_NANOS));
    }
}
