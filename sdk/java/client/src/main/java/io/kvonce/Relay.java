package io.kvonce;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.util.Collection;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.stream.Collectors;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/** The rounds and the lease of one relay, as client/sqloutbox/DESIGN.md describes them. */
final class Relay {
    static final long RENEW_MILLIS = 1000; // The lease lasts 5 seconds; see the statement "lease".
    private static final long OFFER_AFTER_MILLIS = 10_000;
    private static final long WARN_MILLIS = 15_000; // also the age at which an event is late

    private final SqlOutbox outbox;
    private final Statements sql;
    private final DataSource source;
    private final long pollMillis;
    private final Sender sender;
    private final @Nullable Object name;
    private final String owner = Objects.toString(System.getenv("HOSTNAME"), "java") + ":"
            + ProcessHandle.current().pid() + ":" + HexFormat.of().formatHex(Bytes.token(), 0, 8);
    private final Map<String, Long> dueAt = new HashMap<>();
    private final OtherSchemas others = new OtherSchemas();
    private boolean checked;
    private boolean leased;
    private long renewAt = Long.MIN_VALUE;

    Relay(SqlOutbox outbox, DataSource source, RelayOptions options, SqlOutbox.Publisher publisher) {
        this.outbox = outbox;
        this.source = source;
        sql = outbox.sql;
        name = outbox.text(outbox.name);
        pollMillis = Durations.millis("pollInterval", options.pollInterval());
        sender = new Sender(publisher, options);
    }

    void run() {
        try {
            while (!Thread.interrupted()) {
                sender.await(tryRound());
            }
        } catch (InterruptedException e) {
            // The interrupt is restored below, because a pool gives an interrupted thread no connection.
        } finally {
            stop();
        }
        Thread.currentThread().interrupt();
    }

    private long tryRound() throws InterruptedException {
        try {
            return round();
        } catch (KvonceException e) {
            // A login can be rejected for a while, as when a password is being rotated.
            boolean login = e.getCause() instanceof SQLException cause
                    && String.valueOf(cause.getSQLState()).startsWith("28");
            if (!e.is("UNAVAILABLE") && !login) {
                log(Level.ERROR, "the outbox relay has stopped", e.getMessage());
                throw e;
            }
            warn("the outbox relay is waiting for the database; check its connections, locks and standby", e.detail());
            return RENEW_MILLIS;
        }
    }

    /** Publishes one batch, and returns how long to wait before the next one. */
    private long round() throws InterruptedException {
        if (!checked) {
            outbox.check(source);
            checked = true;
        }
        record();
        renew();
        if (!leased) {
            return RENEW_MILLIS;
        }
        warnIfLate();
        long start = Durations.now();
        List<Sender.Row> batch = sql.dialect == Dialect.SQLITE // There, a transaction might take the write lock.
                ? Jdbc.autoCommit(source, sql.dialect, this::read)
                : Jdbc.transact(source, sql.dialect, this::readDurably);
        // A read is slow if it passes many blocked events, and must not keep the database busy then.
        long pause = Math.min(Math.max(pollMillis, 4 * (Durations.now() - start)), RENEW_MILLIS);
        sender.send(batch);
        return sender.confirmed.isEmpty() ? pause : 0;
    }

    /** Stores the results of attempts, and hides running ones and their order keys from the next read. */
    private void record() {
        sender.collect();
        updateRows("delete", sender.confirmed);
        sender.confirmed.clear();
        while (!sender.failed.isEmpty()) {
            Sender.Row row = sender.failed.get(0);
            String text = Bytes.label(String.valueOf(row.error).replace("\0", "")); // PostgreSQL rejects NUL.
            warn("failed to publish an event; it is retried, and blocks its order key",
                    "id " + row.id + ", key " + row.event.key() + ", topic " + row.event.topic() + ": " + text);
            long delay = Durations.backoff(1000, row.failures, 30_000);
            row.error = text.replaceAll("\\P{ASCII}", "?"); // for a retry, in case the encoding is rejected
            update(sql.get("fail"), delay, outbox.text(text), row.id, row.createdAt);
            sender.failed.remove(0);
        }
        updateRows("hold", sender.running);
    }

    /** Takes or extends the lease, which only prevents duplicates. Order does not depend on it. */
    private void renew() {
        if (Durations.now() < renewAt) {
            return;
        }
        if (!leased) {
            sender.failingSince = Long.MAX_VALUE;
            update(sql.get("register"), name);
        }
        // Another relay may take over, because the cause may be this process's configuration or network.
        int failing = sender.failingSince < Durations.now() - OFFER_AFTER_MILLIS ? 1 : 0;
        boolean active = update(sql.get("lease"), owner, failing, name, owner) > 0;
        if (active != leased || renewAt == Long.MIN_VALUE) {
            log(Level.INFO, "the outbox relay changed its role", owner + (active ? " is active" : " is waiting"));
        }
        leased = active;
        renewAt = Durations.now() + RENEW_MILLIS;
    }

    private List<Sender.Row> readDurably(Jdbc jdbc) throws SQLException {
        if (sql.has("configure")) {
            jdbc.execute(sql.get("configure"));
        }
        List<Sender.Row> batch = read(jdbc);
        if (!batch.isEmpty()) { // A write makes the commit wait until a standby has all that was read.
            String barrier = UUID.randomUUID().toString();
            jdbc.update(sql.get("register"), barrier);
            jdbc.update(sql.get("unregister"), barrier);
        }
        return batch;
    }

    private List<Sender.Row> read(Jdbc jdbc) throws SQLException {
        return jdbc.rows(sql.get("read"), row -> {
            Event event = Event.of(outbox.text(row, 4), outbox.text(row, 5), Jdbc.bytes(row, 8));
            return new Sender.Row(row.getLong(1), row.getLong(2), row.getLong(3),
                    event.withOrderKey(outbox.text(row, 6)), outbox.text(row, 7));
        }, name, sender.roomForRetries(), name);
    }

    /** Lets another relay continue at once, and without duplicates if all attempts end in time. */
    private void stop() {
        try {
            sender.drain();
            record();
            if (leased) {
                update(sql.get("release"), name, owner);
            }
        } catch (KvonceException | InterruptedException e) {
            warn("the outbox relay did not stop cleanly; some events may be published again", e);
        } finally {
            sender.close();
        }
    }

    private void updateRows(String statement, Collection<Sender.Row> rows) {
        if (!rows.isEmpty()) {
            String ids = rows.stream().map(row -> "" + row.id).collect(Collectors.joining(","));
            String times = rows.stream().map(row -> "" + row.createdAt).distinct().collect(Collectors.joining(","));
            update(sql.get(statement).replace("{ids}", ids).replace("{times}", times));
        }
    }

    private int update(String statement, @Nullable Object... values) {
        return Jdbc.autoCommit(source, sql.dialect, jdbc -> jdbc.update(statement, values));
    }

    private void warnIfLate() {
        if (isDue("status")) {
            try {
                SqlOutbox.Status status = outbox.status(source);
                if (status.oldestAge().toMillis() > WARN_MILLIS) {
                    log(Level.WARNING, "the outbox is behind", status);
                }
            } catch (KvonceException e) {
                // The next read reports an outage.
            }
            others.warnOfUnrelayed(outbox, source);
        }
    }

    private void warn(String text, Object detail) {
        if (isDue(text)) {
            log(Level.WARNING, text, detail);
        }
    }

    private void log(Level level, String text, Object detail) {
        System.getLogger("io.kvonce").log(level, "{0} (outbox {1}): {2}", text, outbox.name, detail);
    }

    private boolean isDue(String kind) {
        boolean due = Durations.now() >= dueAt.getOrDefault(kind, Long.MIN_VALUE);
        if (due) {
            dueAt.put(kind, Durations.now() + WARN_MILLIS);
        }
        return due;
    }
}
