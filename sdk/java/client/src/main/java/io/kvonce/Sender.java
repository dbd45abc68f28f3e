package io.kvonce;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/** Runs a relay's batches in the background, each in one slot. It is safe for concurrent use. */
final class Sender {
    static final long NO_LEASE = Long.MIN_VALUE;
    private static final long DRAIN_MILLIS = 5000;
    private static final long MAX_LOADED_BYTES = 64 << 20; // Above this, new batches have only their first event.

    private final Thread relay = Thread.currentThread(); // No attempt starts after it is interrupted.
    private final PublisherPool publisher;
    private final int slots;
    private final Map<Object, OutboxBatch> busy = new HashMap<>(); // from send until release
    private final Deque<OutboxBatch> waiting = new ArrayDeque<>();
    private final Map<String, Topic> topics = new HashMap<>();
    private Results results = new Results();
    private long leasedUntil = NO_LEASE;
    private long failingSince = Topic.NOT_FAILING; // like a topic's, but for this term of the lease
    private int running;
    private int retries; // the retries that are waiting or running
    private long loadedBytes;
    private boolean woken; // The relay may have work.

    /** What the database does not have yet. */
    static final class Results {
        final List<Row> confirmed = new ArrayList<>();
        final Deque<Map.Entry<Row, Row.Failure>> failed = new ArrayDeque<>();
        final List<OutboxBatch> ended = new ArrayList<>();
        // The scans of the pages whose batches have all ended, with some progress.
        final List<Scan> progressed = new ArrayList<>();
    }

    Sender(PublisherPool publisher, int slots) {
        this.publisher = publisher;
        this.slots = slots;
    }

    /** Returns the scans whose batches could start, which are none while batches wait for slots. */
    synchronized List<Scan> usable(List<Scan> scans) {
        return scans.stream().filter(scan -> waiting.isEmpty() && (scan.kind != Scan.Kind.DUE || roomForRetries() > 0))
                .toList();
    }

    /** Returns the batches that are not busy, and for which there is room. */
    synchronized List<OutboxBatch> choose(List<OutboxBatch> candidates) {
        List<OutboxBatch> chosen = new ArrayList<>();
        record Kind(Topic topic, boolean retry) { }

        Map<Kind, Integer> planned = new HashMap<>();
        Set<Object> taken = new HashSet<>(); // A row can change between two pages, and so appear in both.
        int room = roomForRetries();
        for (OutboxBatch batch : candidates) {
            Topic topic = nextTopic(batch);
            Kind kind = new Kind(topic, batch.isRetry());
            if (busy.containsKey(batch.key) || taken.contains(batch.key)) {
                continue;
            }
            if (!topic.admits(batch, planned.getOrDefault(kind, 0), running + chosen.size(), slots)) {
                if (topic.isUndecided()) {
                    batch.page.scan.repeatPage();
                }
                continue;
            }
            if (batch.isRetry()) {
                if (room == 0 || !topic.takeRetry(batch.rows.get(0))) {
                    continue;
                }
                room--;
            }
            int limit = loadedBytes > MAX_LOADED_BYTES ? 1 : topic.rowsPerSlice();
            batch.rows.subList(Math.min(limit, batch.rows.size()), batch.rows.size()).clear();
            chosen.add(batch);
            taken.add(batch.key);
            planned.merge(kind, 1, Integer::sum);
        }
        return chosen;
    }

    /** Keeps half of the slots for first attempts, even if every retry hangs. */
    private int roomForRetries() {
        return (slots + 1) / 2 - retries;
    }

    private Topic nextTopic(OutboxBatch batch) {
        return topics.computeIfAbsent(batch.rows.get(batch.next).topic, name -> new Topic());
    }

    /** Starts the batches as slots become free. */
    synchronized void send(List<OutboxBatch> batches) {
        for (OutboxBatch batch : batches) {
            busy.put(batch.key, batch);
            waiting.add(batch);
            retries += batch.isRetry() ? 1 : 0;
            loadedBytes += batch.bytes();
            batch.page.open++;
        }
        startWaiting();
    }

    private void startWaiting() {
        while (!waiting.isEmpty() && running < slots) {
            OutboxBatch batch = waiting.remove();
            batch.startedAt = Durations.now();
            startNext(batch);
        }
    }

    private boolean isActive() {
        return !relay.isInterrupted() && Durations.now() < leasedUntil;
    }

    /** Starts the batch's next event, or ends the batch. It never skips an event. */
    private void startNext(OutboxBatch batch) {
        Topic topic = nextTopic(batch);
        if (!isActive() || !topic.admits(batch, 0, running, slots)) {
            end(batch);
            return;
        }
        running++;
        topic.start(batch);
        publisher.start(batch.rows.get(batch.next), failure -> finish(batch, topic, failure));
    }

    private synchronized void finish(OutboxBatch batch, Topic topic, Row.@Nullable Failure failure) {
        running--;
        topic.finish(batch, failure);
        failingSince = Topic.failingSince(failingSince, failure);
        Row row = batch.rows.get(batch.next++);
        if (failure == null) {
            results.confirmed.add(row);
        } else {
            results.failed.add(Map.entry(row, failure));
        }
        batch.page.progressed |= failure == null || failure.parked();
        boolean othersWait = !waiting.isEmpty();
        long slice = othersWait ? OutboxBatch.CONTENDED_SLICE_MILLIS : OutboxBatch.TIME_SLICE_MILLIS;
        if (failure != null || batch.next == batch.rows.size() || Durations.now() - batch.startedAt > slice) {
            end(batch);
        } else {
            startNext(batch);
        }
        startWaiting();
        if (othersWait && waiting.isEmpty() || running == 0 && !isActive()) {
            wakeRelay();
        }
    }

    private void end(OutboxBatch batch) {
        retries -= batch.isRetry() ? 1 : 0;
        results.ended.add(batch);
        if (--batch.page.open == 0 && batch.page.progressed) {
            results.progressed.add(batch.page.scan);
            wakeRelay();
        }
    }

    private void wakeRelay() {
        woken = true;
        notifyAll();
    }

    /** Returns the results since the last call. Their batches stay busy until they are released. */
    synchronized Results takeResults() {
        Results taken = results;
        results = new Results();
        woken = false;
        return taken;
    }

    /** Lets the keys of recorded batches be chosen again. */
    synchronized void release(List<OutboxBatch> batches) {
        for (OutboxBatch batch : batches) {
            busy.remove(batch.key);
            loadedBytes -= batch.bytes();
        }
    }

    /** Returns the last row of each busy batch. */
    synchronized List<Row> busyRows() {
        return busy.values().stream().map(batch -> batch.rows.get(batch.rows.size() - 1)).toList();
    }

    synchronized void setLease(long until) {
        leasedUntil = until;
    }

    /** Gives a relay that gains the lease its full time to succeed. */
    synchronized void restartFailingTime() {
        failingSince = Topic.NOT_FAILING;
    }

    synchronized boolean hasOnlyFailedFor(long millis) {
        return failingSince < Durations.now() - millis;
    }

    /** Limits the memory of applications that have a topic for each entity. */
    synchronized void forgetUnusedTopics() {
        topics.values().removeIf(Topic::isUnused);
    }

    /** Returns early if the relay may have work. */
    synchronized void await(long millis) throws InterruptedException {
        if (!woken && millis > 0) {
            wait(millis);
        }
        woken = false;
    }

    /** Starts no more attempts, and waits briefly for the running ones. */
    synchronized void drain() throws InterruptedException {
        leasedUntil = NO_LEASE;
        long deadline = Durations.now() + DRAIN_MILLIS;
        while (running > 0 && Durations.now() < deadline) {
            wait(Durations.until(deadline));
        }
    }
}
