package io.kvonce;

import java.util.List;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/** A stored event during one attempt to publish it. */
final class Row {
    final long id;
    final long createdAt;
    final int failures;
    final long retryAt;
    final String topic;
    final @Nullable String orderKey;
    final boolean blocked;

    // These fields are loaded only for chosen events.
    boolean loaded;
    long addedAt;
    String key = "";
    byte[] headers = Bytes.EMPTY; // The attempt parses them, so that damage affects only this event.
    byte[] body = Bytes.EMPTY;

    /** Why an attempt has failed, and whether the publisher has given up. */
    record Failure(String text, boolean parked) {}

    Row(long id, long createdAt, int failures, long retryAt, String topic, @Nullable String orderKey, boolean blocked) {
        this.id = id;
        this.createdAt = createdAt;
        this.failures = failures;
        this.retryAt = retryAt;
        this.topic = topic;
        this.orderKey = orderKey;
        this.blocked = blocked;
    }

    /** Fills in a statement's lists {ids} and {times}. */
    static String fill(String statement, List<Row> rows) {
        String ids = rows.stream().map(row -> "" + row.id).collect(Collectors.joining(","));
        String times = rows.stream().map(row -> "" + row.createdAt).distinct().collect(Collectors.joining(","));
        return statement.replace("{ids}", rows.isEmpty() ? "0" : ids).replace("{times}", times);
    }
}
