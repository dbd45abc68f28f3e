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
record ChainReader(SqlOutbox outbox, DataSource source, Sender sender) {
    /**
     * Takes a page from each walk, and returns the chains to send. No crash or synchronous failover
     * can lose their transactions any more.
     */
    List<Chain> read(List<Walk> walks) {
        Statements sql = outbox.sql;
        if (sql.dialect == Dialect.SQLITE) { // It has no replication, and a transaction might take the write lock.
            return Jdbc.autoCommit(source, sql.dialect, jdbc -> readChains(jdbc, walks));
        }
        return Jdbc.transact(source, sql.dialect, jdbc -> {
            if (sql.has("configure")) {
                jdbc.execute(sql.get("configure"));
            }
            List<Chain> chains = readChains(jdbc, walks);
            if (!chains.isEmpty()) { // A write makes the commit wait until a standby has all that was read.
                String barrier = UUID.randomUUID().toString();
                jdbc.update(sql.get("register"), barrier);
                jdbc.update(sql.get("unregister"), barrier);
            }
            return chains;
        });
    }

    private List<Chain> readChains(Jdbc jdbc, List<Walk> walks) throws SQLException {
        List<Chain> candidates = new ArrayList<>();
        for (Walk walk : walks) {
            candidates.addAll(Chain.group(walk, readPage(jdbc, walk)));
        }
        List<Chain> chosen = sender.choose(candidates);
        if (!chosen.isEmpty()) {
            load(jdbc, chosen);
        }
        return chosen;
    }

    private List<Row> readPage(Jdbc jdbc, Walk walk) throws SQLException {
        long start = System.nanoTime();
        String statement = outbox.sql.get(walk.kind.name().toLowerCase(Locale.ROOT));
        if (walk.kind == Walk.Kind.OLDEST) {
            statement = Row.fill(statement, sender.busyRows());
        }
        List<Row> page = walk.advance(jdbc.rows(statement, this::toRow, walk.arguments(outbox)));
        if (walk.midLap) {
            prepareNextPage(jdbc, walk, page);
        }
        walk.addReadTime(System.nanoTime() - start, !page.isEmpty());
        return page;
    }

    private Row toRow(ResultSet row) throws SQLException {
        return new Row(row.getLong(1), row.getLong(2), row.getInt(3), row.getLong(4), outbox.text(row, 5),
                outbox.textOrNull(row, 6), row.getObject(7) != null);
    }

    private void prepareNextPage(Jdbc jdbc, Walk walk, List<Row> page) throws SQLException {
        if (walk.top == Walk.NO_TOP) { // Most laps have one page, and need no limit.
            walk.top = jdbc.row(outbox.sql.get("top"), row -> row.getLong(walk.kind == Walk.Kind.DUE ? 2 : 1));
        }
        if (walk.kind == Walk.Kind.KEYS && hasOnlyBlockedKeys(page)) {
            walk.fromKey = jdbc.row(outbox.sql.get("skip"),
                    row -> Objects.requireNonNullElse(outbox.textOrNull(row, 1), walk.fromKey),
                    outbox.text(outbox.name), outbox.text(walk.fromKey));
        }
    }

    /** This is false for a single key, because the next page passes its backlog anyway. */
    private static boolean hasOnlyBlockedKeys(List<Row> page) {
        return !Objects.equals(page.get(0).orderKey, page.get(page.size() - 1).orderKey)
                && page.stream().allMatch(row -> row.blocked);
    }

    /** Completes the rows, and removes those that another relay or an operator has deleted. */
    private void load(Jdbc jdbc, List<Chain> chains) throws SQLException {
        List<Row> rows = chains.stream().flatMap(chain -> chain.rows.stream()).toList();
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
        chains.forEach(chain -> chain.rows.removeIf(row -> !row.loaded));
        chains.removeIf(chain -> chain.rows.isEmpty());
    }
}
