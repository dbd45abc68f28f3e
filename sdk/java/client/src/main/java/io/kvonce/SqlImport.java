package io.kvonce;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.regex.Pattern;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/** One call that records the keys which another deduplicator has processed as done in the SQL inbox. */
final class SqlImport<K> {
    private static final System.Logger LOG = System.getLogger("io.kvonce");
    private static final int BATCH_KEYS = 500;
    private static final int MAX_ATTEMPTS = 10;
    private static final long PROGRESS_NANOS = Duration.ofSeconds(10).toNanos();
    /**
     * Signs that an imported key was read incorrectly. Such a key would match no message, so a
     * redelivery of its message would be applied again.
     */
    private static final List<Map.Entry<Pattern, String>> MISREAD = List.of(
            Map.entry(Pattern.compile("[\\x00\\x{FFFD}]"),
                    "contains NUL or U+FFFD, which suggests that it was read in the wrong encoding"),
            Map.entry(Pattern.compile("\\x{FEFF}"), "contains a byte order mark"),
            Map.entry(Pattern.compile("[\\r\\n]"), "contains a line ending"),
            Map.entry(Pattern.compile("(?U)^\\s|\\s$"), "starts or ends with white space"));

    private final SqlInbox inbox;
    private final Statements sql;
    private final DataSource source;
    private final byte[] result;
    private final List<Input<K>> batch = new ArrayList<>();
    private final List<ImportReport.Rejected<K>> rejected = new ArrayList<>();
    /** A new key of each batch, by ID. */
    private final Map<byte[], Input<K>> witnesses = new TreeMap<>(Arrays::compareUnsigned);
    private long imported;
    private long found;
    private long loggedAt = System.nanoTime();

    private record Input<K>(K key, byte[] name, byte[] id) {
    }

    private record Stored(byte[] id, boolean isNew, String state) {
    }

    <T> SqlImport(SqlInbox inbox, DataSource source, Serializer<T> serializer, @Nullable T value) {
        this.inbox = inbox;
        this.sql = inbox.sql;
        this.source = source;
        try {
            result = Results.encode(serializer, value);
        } catch (IOException | RuntimeException e) {
            throw KvonceException.notApplied("INVALID_ARGUMENT", "the result cannot be stored: " + e.getMessage(), e);
        }
        Bytes.sized("the result", result, SqlAttempt.MAX_RESULT_BYTES);
    }

    ImportReport<K> run(Iterable<K> keys) {
        inbox.check(source);
        // Each row repeats the result, and MySQL limits a statement's size.
        int size = Math.min(BATCH_KEYS, SqlAttempt.MAX_RESULT_BYTES / result.length);
        for (K key : keys) {
            byte[] name = toName(key);
            batch.add(new Input<>(key, name, inbox.rowId(name)));
            if (batch.size() == size) {
                long start = Durations.now();
                flush();
                betweenBatches(start);
            }
        }
        if (!batch.isEmpty()) {
            flush();
        }
        verify(size);
        if (!rejected.isEmpty()) {
            LOG.log(Level.WARNING, rejected.size() + " keys were not imported, because their messages are unfinished "
                    + "or dead; see the report, and resolve them");
        } else if (imported + found == 0) {
            LOG.log(Level.WARNING, "nothing was imported, because the input has no keys; check its source");
        }
        return new ImportReport<>(imported, found, List.copyOf(rejected));
    }

    private byte[] toName(@Nullable Object key) {
        try {
            if (key instanceof String text) {
                checkText(text);
                return Bytes.sized("key", Bytes.utf8("key", text), Message.MAX_KEY_BYTES);
            }
            if (key instanceof byte[] bytes) {
                return Bytes.sized("key", bytes.clone(), Message.MAX_KEY_BYTES);
            }
            throw KvonceException.invalid(
                    "key must be a String or byte[], not " + (key == null ? null : key.getClass().getSimpleName()));
        } catch (KvonceException e) {
            String text = "keys[" + (imported + found + rejected.size() + batch.size()) + "]: " + e.detail() + "; "
                    + imported + " keys were imported, so correct it and repeat the import";
            throw imported == 0 ? KvonceException.invalid(text) : KvonceException.unknown(e.code(), text, null);
        }
    }

    private static void checkText(String key) {
        for (Map.Entry<Pattern, String> problem : MISREAD) {
            if (problem.getKey().matcher(key).find()) {
                throw KvonceException.invalid(
                        "key " + problem.getValue() + " (if the message's key really does, pass it as bytes)");
            }
        }
    }

    private void flush() {
        Map<byte[], String> states = new TreeMap<>(Arrays::compareUnsigned);
        int added = 0;
        for (Stored row : insertWithRetries()) {
            if (row.isNew && witnesses.containsKey(row.id)) { // The input repeats a lost witness.
                throw lostKeys();
            }
            if (row.isNew && added == 0) {
                batch.stream().filter(input -> Arrays.equals(input.id, row.id)).findFirst()
                        .ifPresent(input -> witnesses.put(input.id, input));
            }
            states.put(row.id, row.state);
            added += row.isNew ? 1 : 0;
        }
        int finished = 0;
        for (Input<K> input : batch) {
            switch (states.get(input.id)) {
                case "done", "stale" -> finished++;
                case "dead", "discarded" -> rejected.add(new ImportReport.Rejected<>(input.key, "dead"));
                default -> rejected.add(new ImportReport.Rejected<>(input.key, "unfinished"));
            }
        }
        imported += added;
        found += finished - added;
        batch.clear();
    }

    /** A failover can lose committed batches, and a pool can hide it. A witness is then new again. */
    private void verify(int size) {
        List<Input<K>> all = List.copyOf(witnesses.values());
        for (int start = 0; start < all.size(); start += size) {
            batch.addAll(all.subList(start, Math.min(start + size, all.size())));
            if (insertWithRetries().stream().anyMatch(Stored::isNew)) {
                throw lostKeys();
            }
            batch.clear();
        }
    }

    private static KvonceException lostKeys() {
        return KvonceException.unknown("UNAVAILABLE", "the import is incomplete, so repeat it: "
                + "the database has lost imported keys, as in a failover", null);
    }

    private void betweenBatches(long start) {
        if (sql.dialect == Dialect.SQLITE) { // There, a batch blocks all writers.
            Durations.sleep(Durations.now() - start);
        }
        if (Thread.currentThread().isInterrupted()) {
            throw KvonceException.unknown("UNAVAILABLE", "the import was interrupted; repeat it", null);
        }
        if (System.nanoTime() - loggedAt >= PROGRESS_NANOS) {
            loggedAt = System.nanoTime();
            LOG.log(Level.INFO, "importing keys: {0} imported, {1} found and {2} rejected so far",
                    imported, found, rejected.size());
        }
    }

    /** A worker that handles several messages in one transaction can deadlock with a batch. */
    private List<Stored> insertWithRetries() {
        for (int attempt = 1; true; attempt++) {
            try {
                return Jdbc.transact(source, sql.dialect, this::insert);
            } catch (KvonceException e) {
                String state = e.getCause() instanceof SQLException cause ? cause.getSQLState() : null;
                if (attempt == MAX_ATTEMPTS || !"40001".equals(state) && !"40P01".equals(state)) {
                    throw e.restate(Outcome.UNKNOWN, "the import is incomplete, so repeat it: ");
                }
            }
        }
    }

    private List<Stored> insert(Jdbc jdbc) throws SQLException {
        byte[] token = Bytes.token();
        Map<byte[], List<Object>> rows = new TreeMap<>(Arrays::compareUnsigned);
        for (Input<K> input : batch) {
            rows.put(input.id, List.of(input.id, inbox.consumer, input.name, token, result, inbox.retentionMillis));
        }
        Object[] values = rows.values().stream().flatMap(List::stream).toArray();
        String insert = sql.get("import_keys").replace("{rows}", repeat(sql.get("import_keys_row"), rows.size()));
        Jdbc.Step<ResultSet, Stored> reader =
                row -> new Stored(row.getBytes(1), Arrays.equals(row.getBytes(2), token), row.getString(3));
        if (sql.dialect != Dialect.MYSQL) {
            return jdbc.rows(insert, reader, values);
        }
        jdbc.update(insert, values);
        String read = sql.get("import_keys_read").replace("{ids}", repeat("?", rows.size()));
        return jdbc.rows(read, reader, rows.keySet().toArray());
    }

    private static String repeat(String text, int count) {
        return String.join(", ", Collections.nCopies(count, text));
    }
}
