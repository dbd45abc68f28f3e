package io.kvonce;

import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/**
 * Events of one order key, from the oldest on, that one statement returned. A retry or an unordered
 * event is a chain of its own.
 */
final class Chain {
    // This limits how long a chain ignores an operator's changes to its rows.
    static final long TURN_MILLIS = 5000;
    static final long SHARED_TURN_MILLIS = 1000; // how long it keeps its slot while other chains wait

    final Object key; // an order key, or the ID of an unordered event
    final Page page;
    final List<Row> rows = new ArrayList<>();
    int next; // the row that is running or starts next
    long startedAt;

    /** Tracks the chains that were chosen from one page. */
    static final class Page {
        final Walk walk;
        final boolean hidesOthers; // Later events can be read only after some of these have been tried.
        int open; // the chains that have not ended
        boolean progressed; // An event was confirmed or parked.

        Page(Walk walk, int rows) {
            this.walk = walk;
            hidesOthers = walk.kind == Walk.Kind.OLDEST && rows == Walk.PAGE_ROWS;
        }
    }

    private Chain(Object key, Page page) {
        this.key = key;
        this.page = page;
    }

    /** Groups a page's rows that are not blocked. */
    static Collection<Chain> group(Walk walk, List<Row> rows) {
        Page page = new Page(walk, rows.size());
        Map<Object, Chain> chains = new LinkedHashMap<>();
        for (Row row : rows) {
            if (!row.blocked) {
                Object key = row.orderKey == null ? row.id : row.orderKey;
                chains.computeIfAbsent(key, absent -> new Chain(key, page)).rows.add(row);
            }
        }
        return chains.values();
    }

    boolean isRetry() {
        return page.walk.kind == Walk.Kind.DUE;
    }

    long bytes() {
        return rows.stream().mapToLong(row -> row.headers.length + row.body.length).sum();
    }
}
