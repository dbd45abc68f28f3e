package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/** The rounds and the lease of one relay, as client/sqloutbox/DESIGN.md describes them. */
final class Relay {
    static final long RENEW_MILLIS = 1000;
    static final int MAX_DESTINATION_BYTES = 200; // leaves room for the rest of the owner in MySQL's column
    private static final long LEASE_MILLIS = 5000; // as in the statement "lease"
    private static final long OFFER_AFTER_MILLIS = 10_000;
    private static final long WARN_MILLIS = 15_000; // also the age at which an event is late
    private static final String PARKED = "/parked";

    private final SqlOutbox outbox;
    private final Statements sql;
    private final DataSource source;
    private final long pollMillis;
    private final PublisherPool publisher;
    private final Sender sender;
    private final OutboxReader reader;
    private final @Nullable Object name;
    private final String owner;
    private final Map<String, Long> dueAt = new HashMap<>();
    private final OtherSchemas others = new OtherSchemas();
    private Sender.@Nullable Results unrecorded;
    private List<Scan> scans = List.of();
    private boolean indexed;
    private boolean checked;
    private boolean idsChecked;
    private boolean leased;
    private long renewAt = Long.MIN_VALUE;

    Relay(SqlOutbox outbox, DataSource source, RelayOptions options, SqlOutbox.Publisher publisher) {
        this.outbox = outbox;
        this.source = source;
        sql = outbox.sql;
        name = outbox.text(outbox.name);
        pollMillis = Durations.millis("pollInterval", options.pollInterval());
        this.publisher = new PublisherPool(publisher, options);
        sender = new Sender(this.publisher, options.concurrency());
        reader = new OutboxReader(outbox, source, sender);
        owner = Objects.toString(System.getenv("HOSTNAME"), "java").replace(' ', '-') + ":"
                + ProcessHandle.current().pid() + ":" + HexFormat.of().formatHex(Bytes.token(), 0, 8)
                + (outbox.destination.isEmpty() ? "" : " " + outbox.destination);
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

    private long tryRound() {
        try {
            return round();
        } catch (KvonceException failure) {
            KvonceException e = explainUnsupported(failure);
            if (!isTemporary(e)) {
                log(Level.ERROR, "the outbox relay has stopped", e.getMessage());
                throw e;
            }
            dueAt.remove("index");
            warn("the outbox relay is waiting for the database; check its connections, locks and standby", e.detail());
            return RENEW_MILLIS;
        }
    }

    /** A login can be rejected while a password is being rotated, and SQLite's index can be dropped. */
    private static boolean isTemporary(KvonceException e) {
        return e.is("UNAVAILABLE") || e.getCause() instanceof SQLException cause
                && (String.valueOf(cause.getSQLState()).startsWith("28")
                        || String.valueOf(cause.getMessage()).contains("no such index"));
    }

    /** Records results and starts more batches. Returns how long to wait before the next round. */
    private long round() {
        if (!checked) {
            outbox.check(source);
            checked = true;
        }
        record();
        renew();
        if (!leased) {
            return RENEW_MILLIS;
        }
        checkIndex();
        checkIds();
        warnIfLate();
        if (isDue("topics")) {
            sender.forgetUnusedTopics();
        }
        List<Scan> ready = sender.usable(scans).stream().filter(scan -> !scan.isCoolingDown()).toList();
        if (!ready.isEmpty()) {
            List<OutboxBatch> batches = reader.read(ready);
            renew(); // After a slow read, the lease would have expired before every send.
            sender.send(batches);
        }
        return sender.usable(scans).stream().anyMatch(Scan::hasMore) ? 0 : pollMillis;
    }

    /** Chooses the scans. An operator can create or drop the index while the relay runs. */
    private void checkIndex() {
        if (!isDue("index")) {
            return;
        }
        boolean found = Jdbc.autoCommit(source, sql.dialect, jdbc -> jdbc.number(sql.get("has_index"))) > 0;
        if (scans.isEmpty() || found != indexed) {
            indexed = found;
            scans = Scan.all(indexed);
            if (!indexed) {
                log(Level.WARNING, "an outbox index is missing or invalid, so one backlog can delay other events",
                        "create it with " + sql.get("create_index"));
            }
        }
    }

    /** Must precede the first read, because only waiting events show that a sequence is behind. */
    private void checkIds() {
        String remedy = idsChecked ? "" : remedy("check_ids");
        idsChecked = true;
        if (!remedy.isEmpty()) {
            log(Level.WARNING, "the outbox's IDs may not increase, which reorders events", remedy);
        }
    }

    /** Turns an error into a setup error if Citus has caused it. */
    private KvonceException explainUnsupported(KvonceException e) {
        if (e.getCause() instanceof SQLException cause && "0A000".equals(cause.getSQLState())) {
            String remedy = remedy("check_local");
            if (!remedy.isEmpty()) {
                return KvonceException.notApplied("INVALID_OPTION", remedy + ": " + cause.getMessage(), cause);
            }
        }
        return e;
    }

    /** Returns "" if the check finds nothing or cannot run. */
    private String remedy(String check) {
        try {
            return sql.dialect != Dialect.POSTGRES ? ""
                    : Jdbc.autoCommit(source, sql.dialect, jdbc -> jdbc.row(sql.get(check), row -> row.getString(1)));
        } catch (KvonceException e) {
            return "";
        }
    }

    /** Stores the results of attempts, beginning with any that an error has left. */
    private void record() {
        if (unrecorded != null) {
            record(unrecorded);
        }
        unrecorded = sender.takeResults();
        record(unrecorded);
        unrecorded = null;
    }

    private void record(Sender.Results results) {
        if (!results.confirmed.isEmpty()) {
            update(Row.fill(sql.get("delete"), results.confirmed));
            results.confirmed.clear();
        }
        while (!results.failed.isEmpty()) {
            Map.Entry<Row, Row.Failure> next = results.failed.remove();
            Row.Failure failure = next.getValue();
            try {
                recordFailure(next.getKey(), failure);
            } catch (KvonceException e) { // The database's encoding may be the cause.
                String ascii = failure.text().replaceAll("\\P{ASCII}", "?");
                results.failed.addFirst(Map.entry(next.getKey(), new Row.Failure(ascii, failure.parked())));
                throw e;
            }
        }
        sender.release(results.ended);
        results.progressed.forEach(scan -> scan.skipCooldown = true);
    }

    private void recordFailure(Row row, Row.Failure failure) {
        String parkedName = outbox.name + PARKED;
        boolean parks = failure.parked() && parkedName.getBytes(UTF_8).length <= Event.MAX_NAME_BYTES;
        String problem = failure.parked() && !parks ? "the outbox's name is too long to park an event: " : "";
        String text = Bytes.label(problem + failure.text().replace("\0", "")); // PostgreSQL rejects NUL.
        String detail = "id " + row.id + ", key " + row.key + ", topic " + row.topic + ": " + text;
        if (parks) {
            update(sql.get("park"), outbox.text(parkedName), outbox.text(text), row.id, row.createdAt);
            log(Level.WARNING, "parked an event, because the publisher gave up; its order key continues", detail);
        } else {
            warn("failed to publish an event; it is retried, and blocks its order key", detail);
            long delay = Durations.backoff(1000, row.failures, 30_000);
            update(sql.get("fail"), delay, outbox.text(text), row.id, row.createdAt);
        }
    }

    /** Takes or extends the lease, which only prevents duplicates. Order does not depend on it. */
    private void renew() {
        if (Durations.now() < renewAt) {
            return;
        }
        if (!leased) {
            sender.restartFailingTime();
            update(sql.get("register"), name);
        }
        // Another relay may take over, because the cause may be this process's configuration or network.
        int failing = sender.hasOnlyFailedFor(OFFER_AFTER_MILLIS) ? 1 : 0;
        boolean active = update(sql.get("lease"), outbox.text(owner), failing, name, outbox.text(owner)) > 0;
        if (active != leased || renewAt == Long.MIN_VALUE) {
            log(Level.INFO, "the outbox relay changed its role", owner + (active ? " is active" : " is waiting"));
        }
        leased = active;
        renewAt = Durations.now() + RENEW_MILLIS;
        sender.setLease(leased ? Durations.now() + LEASE_MILLIS : Sender.NO_LEASE);
        if (!leased) {
            dueAt.remove("index");
            warnOfAnotherDestination();
        }
    }

    private void warnOfAnotherDestination() {
        if (outbox.destination.isEmpty()) {
            return;
        }
        for (String active : Jdbc.autoCommit(source, sql.dialect,
                jdbc -> jdbc.rows(sql.get("owner"), row -> outbox.text(row, 1), name))) {
            String[] parts = active.split(" ", 2);
            if (parts.length == 2 && !parts[1].equals(outbox.destination)) {
                warn("the active relay publishes this outbox's events to another destination; "
                        + "give each service and destination its own outbox name",
                        parts[0] + " publishes to " + parts[1] + ", and this relay to " + outbox.destination);
            }
        }
    }

    /** Lets another relay continue at once, and without duplicates if all attempts end in time. */
    private void stop() {
        try {
            sender.drain();
            record();
            if (leased) {
                update(sql.get("release"), name, outbox.text(owner));
            }
        } catch (KvonceException | InterruptedException e) {
            warn("the outbox relay did not stop cleanly; some events may be published again", e);
        } finally {
            publisher.close();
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
