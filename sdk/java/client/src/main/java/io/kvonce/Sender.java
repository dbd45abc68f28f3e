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

/** Runs a relay's chains in the background, each in one slot. It is safe for concurrent use. */
final class Sender {
    static final long NO_LEASE = Long.MIN_VALUE;
    private static final long DRAIN_MILLIS = 5000;
    private static final long MAX_LOADED_BYTES = 64 << 20; // Above this, new chains have only their first event.

    private final Thread relay = Thread.currentThread(); // No attempt starts after it is interrupted.
    private final PublisherPool publisher;
    private final int slots;
    private final Map<Object, Chain> busy = new HashMap<>(); // from send until release
    private final Deque<Chain> waiting = new ArrayDeque<>();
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
        final List<Chain> ended = new ArrayList<>();
        final List<Walk> wanted = new ArrayList<>(); // of the pages whose chains have all ended, with some progress
    }

    Sender(PublisherPool publisher, int slots) {
        this.publisher = publisher;
        this.slots = slots;
    }

    /** Returns the walks whose chains could start, which are none while chains wait for slots. */
    synchronized List<Walk> usable(List<Walk> walks) {
        return walks.stream().filter(walk -> waiting.isEmpty() && (walk.kind != Walk.Kind.DUE || roomForRetries() > 0))
                .toList();
    }

    /** Returns the chains that are not busy, and for which there is room. */
    synchronized List<Chain> choose(List<Chain> candidates) {
        List<Chain> chosen = new ArrayList<>();
        record Kind(Topic topic, boolean retry) { }

        Map<Kind, Integer> planned = new HashMap<>();
        Set<Object> taken = new HashSet<>(); // A row can change between two pages, and so appear in both.
        int room = roomForRetries();
        for (Chain chain : candidates) {
            Topic topic = nextTopic(chain);
            Kind kind = new Kind(topic, chain.isRetry());
            if (busy.containsKey(chain.key) || taken.contains(chain.key)) {
                continue;
            }
            if (!topic.admits(chain, planned.getOrDefault(kind, 0), running + chosen.size(), slots)) {
                if (topic.isUndecided()) {
                    chain.page.walk.repeatPage();
                }
                continue;
            }
            if (chain.isRetry()) {
                if (room == 0 || !topic.takeRetry(chain.rows.get(0))) {
                    continue;
                }
                room--;
            }
            int limit = loadedBytes > MAX_LOADED_BYTES ? 1 : topic.rowsPerTurn();
            chain.rows.subList(Math.min(limit, chain.rows.size()), chain.rows.size()).clear();
            chosen.add(chain);
            taken.add(chain.key);
            planned.merge(kind, 1, Integer::sum);
        }
        return chosen;
    }

    /** Keeps half of the slots for first attempts, even if every retry hangs. */
    private int roomForRetries() {
        return (slots + 1) / 2 - retries;
    }

    private Topic nextTopic(Chain chain) {
        return topics.computeIfAbsent(chain.rows.get(chain.next).topic, name -> new Topic());
    }

    /** Starts the chains as slots become free. */
    synchronized void send(List<Chain> chains) {
        for (Chain chain : chains) {
            busy.put(chain.key, chain);
            waiting.add(chain);
            retries += chain.isRetry() ? 1 : 0;
            loadedBytes += chain.bytes();
            chain.page.open++;
        }
        startWaiting();
    }

    private void startWaiting() {
        while (!waiting.isEmpty() && running < slots) {
            Chain chain = waiting.remove();
            chain.startedAt = Durations.now();
            startNext(chain);
        }
    }

    private boolean isActive() {
        return !relay.isInterrupted() && Durations.now() < leasedUntil;
    }

    /** Starts the chain's next event, or ends the chain. It never skips an event. */
    private void startNext(Chain chain) {
        Topic topic = nextTopic(chain);
        if (!isActive() || !topic.admits(chain, 0, running, slots)) {
            end(chain);
            return;
        }
        running++;
        topic.start(chain);
        publisher.start(chain.rows.get(chain.next), failure -> finish(chain, topic, failure));
    }

    private synchronized void finish(Chain chain, Topic topic, Row.@Nullable Failure failure) {
        running--;
        topic.finish(chain, failure);
        failingSince = Topic.failingSince(failingSince, failure);
        Row row = chain.rows.get(chain.next++);
        if (failure == null) {
            results.confirmed.add(row);
        } else {
            results.failed.add(Map.entry(row, failure));
        }
        chain.page.progressed |= failure == null || failure.parked();
        boolean othersWait = !waiting.isEmpty();
        if (failure != null || chain.next == chain.rows.size()
                || Durations.now() - chain.startedAt > (othersWait ? Chain.SHARED_TURN_MILLIS : Chain.TURN_MILLIS)) {
            end(chain);
        } else {
            startNext(chain);
        }
        startWaiting();
        if (othersWait && waiting.isEmpty() || running == 0 && !isActive()) {
            wakeRelay();
        }
    }

    private void end(Chain chain) {
        retries -= chain.isRetry() ? 1 : 0;
        results.ended.add(chain);
        if (--chain.page.open == 0 && chain.page.progressed) {
            results.wanted.add(chain.page.walk);
            wakeRelay();
        }
    }

    private void wakeRelay() {
        woken = true;
        notifyAll();
    }

    /** Returns the results since the last call. Their chains stay busy until they are released. */
    synchronized Results takeResults() {
        Results taken = results;
        results = new Results();
        woken = false;
        return taken;
    }

    /** Lets the keys of recorded chains be chosen again. */
    synchronized void release(List<Chain> chains) {
        for (Chain chain : chains) {
            busy.remove(chain.key);
            loadedBytes -= chain.bytes();
        }
    }

    /** Returns the last row of each busy chain. */
    synchronized List<Row> busyRows() {
        return busy.values().stream().map(chain -> chain.rows.get(chain.rows.size() - 1)).toList();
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
