package io.kvonce;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.sql.SQLException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.stream.IntStream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

class SqlOutboxTest extends Database {
    private final List<String> published = new CopyOnWriteArrayList<>();
    private SqlOutbox outbox;

    @BeforeEach
    void createTables() {
        outbox = SqlOutbox.of(dialect, "saída").withTablePrefix(prefix);
        outbox.createSchema(source);
    }

    /** Commits events whose order key is the first letter of their key. */
    private void add(String... keys) throws SQLException {
        for (String key : keys) {
            outbox.add(tx, Event.of(key, "orders", "").withOrderKey(key.substring(0, 1)));
        }
        tx.commit();
    }

    private Future<?> relay(Duration timeout, SqlOutbox.Publisher before) {
        return threads.submit(() -> outbox.relay(source, new RelayOptions(4, timeout, Duration.ofMillis(50)), event -> {
            before.publish(event);
            published.add(event.key());
        }));
    }

    private Future<?> relay(SqlOutbox.Publisher before) {
        return relay(Duration.ofHours(1), before);
    }

    private void awaitEvents(long left) throws Exception {
        Checks.eventually(() -> count("$_events") == left);
    }

    private List<String> firstCopies(String orderKey) {
        return published.stream().filter(key -> key.startsWith(orderKey)).distinct().toList();
    }

    @Test
    void sharedCasesAreRejectedOrPublishedUnchanged() throws Exception {
        BlockingQueue<Event> received = new LinkedBlockingQueue<>();
        relay(received::add);
        Object cases = JsonParser.parse(getClass().getResourceAsStream("/events.json").readAllBytes());
        for (Json c : Json.of("all", cases).objects("all").toList()) {
            byte[] body = new byte[c.has("body_bytes") ? (int) c.number("body_bytes") : 0];
            new Random(1).nextBytes(body);
            Event event = new Event(c.string("key"), c.string("topic"), (String) c.get("order_key"),
                    c.has("headers") ? c.object("headers").strings() : Map.of(), body);
            if (c.has("error")) {
                String text = Checks.failsWith("INVALID_ARGUMENT", () -> outbox.add(tx, event)).getMessage();
                assertTrue(text.contains(c.string("error")), c.string("name") + ": " + text);
                continue;
            }
            outbox.add(tx, event);
            tx.commit();
            Event got = received.take();
            Map<String, String> stored = new HashMap<>(event.headers());
            if (c.get("dropped") instanceof List<?> dropped) {
                dropped.forEach(stored::remove);
            }
            assertEquals(event.withHeaders(stored),
                    new Event(got.key(), got.topic(), got.orderKey(), got.headers(), body));
            assertArrayEquals(body, got.body());
            assertEquals(event.key(), got.allHeaders().get("Idempotency-Key"));
            assertEquals(event.orderKey(), got.allHeaders().get("Order-Key"));
        }
    }

    @Test
    void publishesOnlyItsOwnCommittedEvents() throws Exception {
        outbox.add(tx, Event.of("rolled back", "orders", ""));
        tx.rollback();
        SqlOutbox.of(dialect, "other").withTablePrefix(prefix).add(tx, Event.of("foreign", "orders", ""));
        add("a1");
        assertEquals(1, outbox.status(source).events());
        relay(event -> { });
        awaitEvents(1);
        assertEquals(List.of("a1"), published);
        assertEquals(new SqlOutbox.Status(0, 0, Duration.ZERO), outbox.status(source));
        tx.setAutoCommit(true);
        Checks.failsWith("INVALID_ARGUMENT", () -> outbox.add(tx, Event.of("alone", "orders", "")));
    }

    @Test
    void failingHungAndDamagedEventsBlockOnlyTheirOrderKeys() throws Exception {
        CountDownLatch healed = new CountDownLatch(1);
        add("a1", "a2", "b1", "b2", "c1", "c2", "d1", "d2");
        commit("UPDATE $_events SET headers = '[' WHERE event_key = 'c1'");
        relay(event -> {
            if (event.key().equals("a1") && healed.getCount() > 0) {
                throw new AssertionError("rejected\0é");
            } else if (event.key().equals("b1")) {
                healed.await();
            }
        });
        Checks.eventually(() -> outbox.status(source).failing() == 2);
        add("d3");
        Checks.eventually(() -> published.contains("d3"));
        assertEquals(List.of("d1", "d2", "d3"), published);
        commit("UPDATE $_events SET headers = '{}' WHERE event_key = 'c1'");
        healed.countDown();
        awaitEvents(0);
        for (String key : List.of("a", "b", "c")) {
            assertEquals(List.of(key + 1, key + 2), firstCopies(key));
        }
    }

    @Test
    void publisherThatSwallowsItsTimeoutHasNotConfirmed() throws Exception {
        add("a1");
        relay(Duration.ofMillis(100), event -> Durations.sleep(Long.MAX_VALUE));
        Checks.eventually(() -> count("$_events WHERE failures = 0") == 0);
        assertEquals(1, outbox.status(source).failing());
    }

    @Test
    void publisherCanGiveUpWhenItIsInterrupted() throws Exception {
        add("a1", "a2");
        relay(Duration.ofMillis(100), event -> {
            if (event.key().equals("a1") && !Durations.sleep(Long.MAX_VALUE)) {
                throw new GiveUp("silent");
            }
        });
        awaitEvents(1);
        assertEquals(1, SqlOutbox.of(dialect, "saída/parked").withTablePrefix(prefix).status(source).events());
        assertEquals(List.of("a2"), firstCopies("a"));
    }

    @Test
    void lateResultOfAnAbandonedAttemptDoesNotContinueItsBatch() throws Exception {
        Semaphore late = new Semaphore(0);
        add("a1", "a2");
        relay(Duration.ofMillis(100), event -> {
            if (event.key().equals("a1") && OutboxAttempt.current().number() > 1) {
                throw new IOException("refused");
            }
            late.acquireUninterruptibly();
        });
        Checks.eventually(() -> outbox.status(source).failing() == 1);
        late.release(2);
        Checks.eventually(() -> count("$_events WHERE failures > 1") == 1);
        assertFalse(published.contains("a2"));
        assertEquals(2, count("$_events"));
    }

    @Test
    void giveUpOfANestedHandlerParksNothing() throws Exception {
        add("a1");
        relay(event -> {
            GiveUp nested = new GiveUp("another message");
            nested.markHandled();
            throw nested;
        });
        Checks.eventually(() -> count("$_events WHERE failures > 0") == 1);
        assertEquals(1, outbox.status(source).failing());
    }

    @Test
    void destinationIsChecked() {
        assertEquals(200, outbox.withDestination("é".repeat(100)).withMaxEventBytes(1).destination.length() * 2);
        for (String destination : List.of("é".repeat(101), " kafka", "a\nb")) {
            Checks.failsWith("INVALID_ARGUMENT", () -> outbox.withDestination(destination));
        }
    }

    @Test
    void confirmationSurvivesAnOutage() throws Exception {
        add("a1");
        refusals.set(1);
        relay(event -> refusals.set(1));
        awaitEvents(0);
        assertEquals(List.of("a1"), published);
    }

    @Test
    void stoppedRelayReleasesItsLeaseAndOthersContinueInOrder() throws Exception {
        add("b1");
        Future<?> first = relay(event -> { });
        awaitEvents(0);
        first.cancel(true);
        Checks.eventually(() -> count("$_relays WHERE owner = ''") == 1);
        commit("UPDATE $_relays SET owner = 'a relay that died', renewed_at = 1");
        List<String> keys = IntStream.range(0, 250).mapToObj(i -> "a" + i).toList();
        add(keys.toArray(String[]::new));
        relay(event -> { });
        relay(event -> { });
        awaitEvents(0);
        assertEquals(keys, firstCopies("a"));
    }

    @Test
    void missingTableStopsTheRelay() throws Exception {
        commit("DROP TABLE $_relays");
        Checks.failsWith("INVALID_OPTION", () -> outbox.relay(source, RelayOptions.defaults(), event -> { }));
    }
}
