package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.function.UnaryOperator;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Covers the rules of sessions that need a scripted node. Its window has space for one write. */
@Timeout(120)
class SessionTest {
    private static final String APPLIED = "200 {'succeeded':true,'ops':[],'revision':7}";
    private static final String CANCELLED = "409 {'code':'CANCELLED','outcome':'not_applied'}";
    private static final String DENIED = "401 {'code':'UNAUTHENTICATED','outcome':'not_applied'}";

    private final List<String> requests = new CopyOnWriteArrayList<>();
    private volatile UnaryOperator<String> replies = request -> APPLIED;
    private volatile long ttlMillis = 3_600_000;
    private volatile long registerDelayMillis;
    private HttpServer node;
    private Client client;
    private Session session;

    @BeforeEach
    void start() throws IOException {
        node = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        node.createContext("/", this::serve);
        node.setExecutor(Cluster.THREADS);
        node.start();
        String url = "http://127.0.0.1:" + node.getAddress().getPort();
        client = Client.builder().endpoints(url).timeout(Duration.ofMinutes(1)).build();
        session = client.session();
    }

    @AfterEach
    void stop() {
        client.close();
        node.stop(0);
    }

    private void serve(HttpExchange exchange) throws IOException {
        String request = exchange.getRequestURI() + " " + new String(exchange.getRequestBody().readAllBytes(), UTF_8);
        requests.add(request);
        if (request.contains("/register")) {
            Durations.sleep(registerDelayMillis);
        }
        String registered = "200 {'cluster_id':'c','client_id':'1','window':1,'ttl_ms':" + ttlMillis + "}";
        String reply = request.contains("/register") ? registered : replies.apply(request);
        if (reply.equals(APPLIED) || reply.equals(CANCELLED)) {
            exchange.getResponseHeaders().add("Kvonce-Index", "9");
        }
        exchange.sendResponseHeaders(Integer.parseInt(reply.substring(0, 3)), 0);
        exchange.getResponseBody().write(reply.substring(4).replace('\'', '"').getBytes(UTF_8));
        exchange.close();
    }

    private long count(String pattern) {
        return requests.stream().filter(request -> request.matches(".*" + pattern + ".*")).count();
    }

    @Test
    void lateRegistrationIsRenewedInsteadOfReplaced() {
        ttlMillis = 1000;
        registerDelayMillis = 1000;
        try {
            session.put("k", "v");
        } catch (KvonceException e) { // A stalled machine may use up the new lifetime too.
            assertEquals("CLIENT_EXPIRED", e.code());
        }
        assertTrue(count("/keepalive") > 0, requests::toString);
    }

    @Test
    void hasADefaultNameUnlessOneIsGiven() {
        session.put("k", "v");
        client.session(null, Duration.ofHours(1)).put("k", "v");
        client.session("", null).put("k", "v");
        String name = "name=[\\w.%-]+%40[\\w.%-]+%3A" + ProcessHandle.current().pid();
        for (String query : List.of(name + " ", name + "&ttl=", "name= ")) {
            assertTrue(count(query) > 0, requests::toString);
        }
    }

    @Test
    void defaultNameIsShortAndHasNoArguments() {
        assertEquals("my shop.jar", DefaultName.program("/a b/my shop.jar --key /secret.jar", "/a b/my shop.jar"));
        assertEquals("Shop", DefaultName.program("com.example.Shop secret.jar", "com"));
        assertEquals("Shop", DefaultName.program("shop/com.example.Shop secret", ""));
        assertEquals("java", DefaultName.program("", ""));
        assertEquals("a_" + "x".repeat(98), DefaultName.part(() -> "a é\ud800" + "x".repeat(300)));
        assertEquals("unknown", DefaultName.part(() -> ""));
    }

    @Test
    void threadsStayWithinTheWindow() throws Exception {
        Callable<Long> write = () -> session.put("k", "v");
        for (Future<Long> revision : Cluster.THREADS.invokeAll(Collections.nCopies(8, write))) {
            assertEquals(7, revision.get());
        }
        assertEquals(count("/txn"), count("sequence=(\\d)&.*first_outstanding=\\1 "));
        assertTrue(count("sequence=8") > 0);
    }

    @Test
    void refusedWriteReportsWhatItsCancellationFinds() {
        replies = request -> request.contains("&cancel") ? APPLIED : DENIED;
        assertEquals(7, session.put("k", "v"));
        replies = request -> request.contains("huge") ? "413 {'code':'TOO_LARGE','outcome':'refused'}" : CANCELLED;
        assertEquals(Outcome.NOT_APPLIED, Checks.failsWith("TOO_LARGE", () -> session.put("k", "huge")).outcome());
    }

    @Test
    void writeWaitsForSpaceForItsResponse() {
        String full = "429 {'code':'ANSWERS_FULL','outcome':'refused'}";
        replies = request -> count("/txn") == 1 ? full : APPLIED;
        assertEquals(7, session.put("k", "v"));
        assertEquals(0, count("&cancel"));
    }

    @Test
    void rejectedTokenBlocksTheSessionOnlyUntilItIsAccepted() {
        replies = request -> DENIED;
        KvonceException first = Checks.failsWith("UNAUTHENTICATED", () -> session.put("k", "first"));
        assertEquals(Outcome.UNKNOWN, first.outcome());
        assertEquals(Outcome.UNKNOWN, Checks.failsWith("UNAUTHENTICATED", () -> session.resolve(first)).outcome());
        assertEquals(Outcome.NOT_APPLIED, Checks.failsWith("UNAUTHENTICATED", () -> session.delete("k")).outcome());

        replies = request -> request.contains("&cancel") ? CANCELLED : APPLIED;
        assertEquals(7, session.put("k", "second"));
        Checks.failsWith("CANCELLED", () -> session.resolve(new IllegalStateException(first)));
    }

    @Test
    void keepaliveAcknowledgesWritesAndDetectsExpiry() throws Exception {
        ttlMillis = 12_000;
        String expired = "410 {'code':'CLIENT_EXPIRED','outcome':'not_applied'}";
        replies = request -> request.matches(".*/keepalive.*first_outstanding=2 ") ? expired : APPLIED;
        Lifetime lifetime = session.putEphemeral("k", "v");
        assertTrue(lifetime.awaitLost(Duration.ofMinutes(1)));
        assertTrue(Checks.failsWith("EPHEMERAL_LOST", lifetime::check).getMessage().contains("CLIENT_EXPIRED"));
    }

    @Test
    void lifetimeEndsForGoodWhileTheMachineSleeps() {
        Lifetime.Moment beforeSleep = new Lifetime.Moment(Durations.now(), System.currentTimeMillis() - ttlMillis);
        Lifetime lapsed = new Lifetime(beforeSleep, ttlMillis);
        Lifetime renewed = new Lifetime(beforeSleep, 2 * ttlMillis);
        lapsed.extend(Lifetime.Moment.now());
        renewed.extend(Lifetime.Moment.now());
        assertTrue(lapsed.isLost());
        assertTrue(renewed.remaining() > ttlMillis);
    }

    @Test
    void interruptedThreadStillClosesTheSessionsOfItsClient() {
        assertNull(session.txn(Txn.when().otherwise(Op.putEphemeral("k", "v"))).lifetime());
        Lifetime lifetime = session.txn(Txn.of(Op.putEphemeral("k", "v"))).lifetime();
        assertNotNull(lifetime);
        assertFalse(lifetime.isLost());
        Thread.currentThread().interrupt();
        assertEquals(Outcome.NOT_APPLIED, Checks.failsWith("NOT_SENT", () -> session.put("k", "v")).outcome());
        client.close();
        assertTrue(Thread.interrupted());
        assertTrue(lifetime.isLost());
        assertTrue(count("/close.*client_id=1&first_outstanding=3") > 0);
        Checks.failsWith("CLIENT_CLOSED", () -> session.put("k", "v"));
    }

    @Test
    void callsThatCouldRepeatAWriteAreRejected() {
        Checks.failsWith("INVALID_ARGUMENT", () -> client.withIdempotencyKey("order-1").session());
        KvonceException unrelated = Checks.failsWith("INVALID_ARGUMENT", () -> session.resolve(new IOException()));
        assertEquals(Outcome.UNKNOWN, unrelated.outcome());
    }
}
