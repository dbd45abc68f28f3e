package io.kvonce;

import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/**
 * Events of one order key, from the oldest on, that one statement returned. A retry or an unordered
 * event is a batch of its own.
 */
final class OutboxBatch {
    // This limits how long a batch ignores an operator's changes to its rows.
    static final long TIME_SLICE_MILLIS = 5000;
    static final long CONTENDED_SLICE_MILLIS = 1000; // how long it keeps its slot while other batches wait

    final Object key; // an order key, or the ID of an unordered event
    final Page page;
    final List<Row> rows = new ArrayList<>();
    int next; // the row that is running or starts next
    long startedAt;

    /** Tracks the batches that were chosen from one page. */
    static final class Page {
        final Scan scan;
        final boolean hidesOthers; // Later events can be read only after some of these have been tried.
        int open; // the batches that have not ended
        boolean progressed; // An event was confirmed or parked.

        Page(Scan scan, int rows) {
            this.scan = scan;
            hidesOthers = scan.kind == Scan.Kind.OLDEST && rows == Scan.PAGE_ROWS;
        }
    }

    private OutboxBatch(Object key, Page page) {
        this.key = key;
        this.page = page;
    }

    /** Groups a page's rows that are not blocked. */
    static Collection<OutboxBatch> group(Scan scan, List<Row> rows) {
        Page page = new Page(scan, rows.size());
        Map<Object, OutboxBatch> batches = new LinkedHashMap<>();
        for (Row row : rows) {
            if (!row.blocked) {
                Object key = row.orderKey == null ? row.id : row.orderKey;
                batches.computeIfAbsent(key, absent -> new OutboxBatch(key, page)).rows.add(row);
            }
        }
        return batches.values();
    }

    boolean isRetry() {
        return page.scan.kind == Scan.Kind.DUE;
    }

    long bytes() {
        return rows.stream().mapToLong(row -> row.headers.length + row.body.length).sum();
    }
}
