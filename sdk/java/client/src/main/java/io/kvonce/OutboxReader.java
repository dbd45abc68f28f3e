package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import javax.sql.DataSource;

/** Reads the events that a relay sends next. */
record OutboxReader(SqlOutbox outbox, DataSource source, Sender sender) {
    /**
     * Takes a page from each scan, and returns the batches to send. No crash or synchronous
     * failover can lose their transactions any more.
     */
    List<OutboxBatch> read(List<Scan> scans) {
        Statements sql = outbox.sql;
        if (sql.dialect == Dialect.SQLITE) { // It has no replication, and a transaction might take the write lock.
            return Jdbc.autoCommit(source, sql.dialect, jdbc -> readBatches(jdbc, scans));
        }
        return Jdbc.transact(source, sql.dialect, jdbc -> {
            if (sql.has("configure")) {
                jdbc.execute(sql.get("configure"));
            }
            List<OutboxBatch> batches = readBatches(jdbc, scans);
            if (!batches.isEmpty()) { // A write makes the commit wait until a standby has all that was read.
                String barrier = UUID.randomUUID().toString();
                jdbc.update(sql.get("register"), barrier);
                jdbc.update(sql.get("unregister"), barrier);
            }
            return batches;
        });
    }

    private List<OutboxBatch> readBatches(Jdbc jdbc, List<Scan> scans) throws SQLException {
        List<OutboxBatch> candidates = new ArrayList<>();
        for (Scan scan : scans) {
            candidates.addAll(OutboxBatch.group(scan, readPage(jdbc, scan)));
        }
        List<OutboxBatch> chosen = sender.choose(candidates);
        if (!chosen.isEmpty()) {
            load(jdbc, chosen);
        }
        return chosen;
    }

    private List<Row> readPage(Jdbc jdbc, Scan scan) throws SQLException {
        long start = System.nanoTime();
        String statement = outbox.sql.get(scan.kind.name().toLowerCase(Locale.ROOT));
        if (scan.kind == Scan.Kind.OLDEST) {
            statement = Row.fill(statement, sender.busyRows());
        }
        List<Row> page = scan.advance(jdbc.rows(statement, this::toRow, scan.arguments(outbox)));
        if (scan.midPass) {
            prepareNextPage(jdbc, scan, page);
        }
        scan.addReadTime(System.nanoTime() - start, !page.isEmpty());
        return page;
    }

    private Row toRow(ResultSet row) throws SQLException {
        return new Row(row.getLong(1), row.getLong(2), row.getInt(3), row.getLong(4), outbox.text(row, 5),
                outbox.textOrNull(row, 6), row.getObject(7) != null);
    }

    private void prepareNextPage(Jdbc jdbc, Scan scan, List<Row> page) throws SQLException {
        if (scan.upperBound == Scan.UNBOUNDED) { // Most passes have one page, and need no limit.
            scan.upperBound = jdbc.row(outbox.sql.get("top"), row -> row.getLong(scan.kind == Scan.Kind.DUE ? 2 : 1));
        }
        if (scan.kind == Scan.Kind.KEYS && hasOnlyBlockedKeys(page)) {
            scan.fromKey = jdbc.row(outbox.sql.get("skip"),
                    row -> Objects.requireNonNullElse(outbox.textOrNull(row, 1), scan.fromKey),
                    outbox.text(outbox.name), outbox.text(scan.fromKey));
        }
    }

    /** This is false for a single key, because the next page skips its backlog anyway. */
    private static boolean hasOnlyBlockedKeys(List<Row> page) {
        return !Objects.equals(page.get(0).orderKey, page.get(page.size() - 1).orderKey)
                && page.stream().allMatch(row -> row.blocked);
    }

    /** Completes the rows, and removes those that another relay or an operator has deleted. */
    private void load(Jdbc jdbc, List<OutboxBatch> batches) throws SQLException {
        List<Row> rows = batches.stream().flatMap(batch -> batch.rows.stream()).toList();
        Map<Long, Row> byId = new HashMap<>();
        rows.forEach(row -> byId.put(row.id, row));
        jdbc.rows(Row.fill(outbox.sql.get("load"), rows), found -> {
            Row row = byId.get(found.getLong(1));
            row.addedAt = Durations.now() - Math.max(0, found.getLong(2));
            row.key = outbox.text(found, 3);
            row.headers = outbox.text(found, 4).getBytes(UTF_8);
            row.body = Jdbc.bytes(found, 5);
            row.loaded = true;
            return row;
        });
        batches.forEach(batch -> batch.rows.removeIf(row -> !row.loaded));
        batches.removeIf(batch -> batch.rows.isEmpty());
    }
}
