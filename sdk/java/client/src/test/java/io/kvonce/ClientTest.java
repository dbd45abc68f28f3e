package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.ProxySelector;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;

/** Covers what the conformance suite cannot express, with a scripted node. */
@Timeout(120)
class ClientTest {
    private static final String GRANTED = "200 {'status':'granted','fence':7,'attempts':1,'lease_ms':3600000}";
    private static final String PROCESSED = "200 {'status':'processed'}";
    private static final Message MESSAGE = Message.of("m");
    private static final OnceOptions DEFAULTS = OnceOptions.defaults();

    // These are keyed by the path after /v1/inbox/.
    private final Map<String, Supplier<String>> replies = new ConcurrentHashMap<>();
    private final Map<String, Json> requests = new ConcurrentHashMap<>();
    private HttpServer node;
    private Client client;

    @BeforeEach
    void start() throws IOException {
        node = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        node.createContext("/v1/inbox/", this::serve);
        node.setExecutor(Cluster.THREADS);
        node.start();
        String url = "http://127.0.0.1:" + node.getAddress().getPort();
        client = Client.builder().endpoints(url).timeout(Duration.ofMinutes(1)).build();
    }

    @AfterEach
    void stop() {
        client.close();
        node.stop(0);
    }

    private void serve(HttpExchange exchange) throws IOException {
        String path = exchange.getRequestURI().getPath().substring("/v1/inbox/".length());
        if (exchange.getRequestMethod().equals("POST")) {
            requests.put(path, Json.parse(exchange.getRequestBody().readAllBytes()));
        }
        String usual = path.startsWith("begin") ? GRANTED : PROCESSED;
        String reply = replies.getOrDefault(path, () -> usual).get();
        exchange.sendResponseHeaders(Integer.parseInt(reply.substring(0, 3)), 0);
        exchange.getResponseBody().write(reply.substring(4).replace('\'', '"').getBytes(UTF_8));
        exchange.close();
    }

    private static Cluster newCluster(List<String> urls) {
        return new Cluster(urls, null, null, Scope.of(urls, null, null));
    }

    @Test
    void errorKeepsItsKeyOutOfItsText() {
        replies.put("process/c/m", () -> "409 {'code':'LATER_KEY_EXISTS','outcome':'not_applied','key':'log/secret'}");
        Txn txn = Txn.of(Op.putNext("log/", "value"));
        KvonceException error = assertThrows(KvonceException.class, () -> client.process("c", MESSAGE, txn));
        assertEquals("log/secret", new String(error.key(), UTF_8));
        assertFalse(error.toString().contains("secret"));
    }

    @Test
    void nestedNotSentSpeaksOnlyForItsOwnMessage() {
        NotSent reused = new NotSent("refused");
        for (String inner : List.of("first", "second")) {
            assertThrows(NotSent.class, () -> client.once("c", MESSAGE, DEFAULTS, outer ->
                    client.once("c", Message.of(inner), DEFAULTS, attempt -> {
                        throw reused;
                    })));
            assertTrue(requests.get("abandon/c/" + inner).flag("not_sent"));
            assertFalse(requests.get("abandon/c/m").flag("not_sent"));
        }
        assertThrows(IllegalStateException.class, Attempt::current);
    }

    @Test
    void excusedFailuresDoNotExhaustTheAttempts() {
        OnceOptions options = DEFAULTS.withRerunnable().withMaxAttempts(1);
        for (Exception thrown : List.of(NotSent.uncounted("busy", null), new InterruptedException())) {
            assertThrows(thrown.getClass(), () -> client.once("c", MESSAGE, options, attempt -> {
                throw thrown;
            }));
            assertEquals("", requests.remove("abandon/c/m").string("reason"));
        }
    }

    @Test
    void interruptedThreadCompletesItsWorkButStartsNoMore() {
        client.once("c", MESSAGE, DEFAULTS, attempt -> Thread.currentThread().interrupt());
        assertEquals(Outcome.NOT_APPLIED, Checks.failsWith("NOT_SENT", () -> client.put("k", "v")).outcome());
        assertTrue(Thread.interrupted());
        assertEquals("null", requests.get("complete/c/m").string("result"));
    }

    @Test
    void interruptDoesNotCountAgainstTheNode() {
        String url = "http://127.0.0.1:" + node.getAddress().getPort() + "/v1/inbox/";
        Cluster cluster = newCluster(List.of(url + "a", url + "b"));
        List<String> before = cluster.rotation();
        Request<String> request = new Request<>(Request.Kind.READ, "GET", "", new byte[0], response -> "");
        request.stamp = () -> {
            Thread.currentThread().interrupt();
            return "";
        };
        assertThrows(KvonceException.class, () -> request.call(cluster, 60_000));
        assertTrue(Thread.interrupted());
        assertEquals(before, cluster.rotation());
    }

    @Test
    void excessCallsWaitButCompletionsDoNot() throws Exception {
        CompletableFuture<String> reply = new CompletableFuture<>();
        List<Future<?>> calls = new ArrayList<>();
        try {
            client.once("c", MESSAGE, DEFAULTS, attempt -> {
                for (int i = 0; i < Cluster.MAX_CALLS; i++) {
                    calls.add(startBlockedCall("blocked" + i, reply));
                }
            });
            assertTrue(requests.containsKey("complete/c/m"));
            Client hurried = client.withTimeout(Duration.ofMillis(50));
            KvonceException error = Checks.failsWith("UNAVAILABLE", () -> hurried.put("k", "v"));
            assertEquals(Outcome.NOT_APPLIED, error.outcome());
            calls.add(Cluster.THREADS.submit(() -> client.once("c", Message.of("queued"), DEFAULTS, attempt -> { })));
        } finally {
            reply.complete(GRANTED);
        }
        for (Future<?> call : calls) {
            call.get();
        }
    }

    /** Returns once the node has received the call. */
    private Future<?> startBlockedCall(String key, CompletableFuture<String> reply) {
        Semaphore arrived = new Semaphore(0);
        replies.put("begin/c/" + key, () -> {
            arrived.release();
            return reply.join();
        });
        Future<?> call = Cluster.THREADS.submit(() -> client.once("c", Message.of(key), DEFAULTS, attempt -> { }));
        arrived.acquireUninterruptibly();
        return call;
    }

    @Test
    void slowBeginStillRevealsItsGrant() {
        AtomicBoolean first = new AtomicBoolean(true);
        Semaphore retried = new Semaphore(0);
        replies.put("begin/c/m", () -> {
            if (first.getAndSet(false)) {
                retried.acquireUninterruptibly();
                return GRANTED;
            }
            retried.release();
            return "409 {'code':'UNCERTAIN','outcome':'unknown'}";
        });
        client.once("c", MESSAGE, DEFAULTS.withLease(Duration.ofMillis(300)), Attempt::check);
        assertEquals(7, requests.get("complete/c/m").number("fence"));
    }

    @Test
    void responseToASlowWriteIsAccepted() {
        AtomicBoolean first = new AtomicBoolean(true);
        Semaphore retried = new Semaphore(0);
        CompletableFuture<String> laterReply = new CompletableFuture<>();
        replies.put("process/c/m", () -> {
            if (first.getAndSet(false)) {
                retried.acquireUninterruptibly();
                return PROCESSED;
            }
            retried.release();
            return laterReply.join();
        });
        try {
            assertEquals(Receipt.Status.APPLIED, client.process("c", MESSAGE, Txn.of(Op.put("k", "v"))).status());
        } finally {
            laterReply.complete(PROCESSED);
        }
    }

    @Test
    void shortLeaseGrowsWithTheDelayUpToTheClustersLimit() {
        checkLeaseGrowsUpToTheLimit(new AtomicBoolean(false));
    }

    @Test
    void limitOfTheLeaseIsLearnedFromARetry() {
        checkLeaseGrowsUpToTheLimit(new AtomicBoolean(true));
    }

    private void checkLeaseGrowsUpToTheLimit(AtomicBoolean nextBeginTimesOut) {
        String rejection = "400 {'code':'INVALID_COMMAND','outcome':'not_applied','detail':'lease_ms','limit':1100}";
        List<Long> leases = new CopyOnWriteArrayList<>();
        replies.put("process/c/m", () -> afterSleeping(300, PROCESSED));
        replies.put("begin/c/m", () -> {
            long lease = requests.get("begin/c/m").number("lease_ms");
            leases.add(lease);
            if (nextBeginTimesOut.getAndSet(false)) {
                return "504 {'code':'TIMEOUT','outcome':'unknown'}";
            }
            return lease > 1100 ? afterSleeping(300, rejection) : GRANTED;
        });
        client.process("c", MESSAGE, Txn.of(Op.put("k", "v")));
        client.once("c", MESSAGE, DEFAULTS.withLease(Duration.ofSeconds(1)), Attempt::check);
        assertTrue(leases.get(0) >= 1200, leases::toString);
        assertTrue(leases.contains(1100L), leases::toString);
    }

    @Test
    void grantForARetryIsUsedAlthoughTheSlowAttemptFoundAHolder() {
        AtomicBoolean first = new AtomicBoolean(true);
        Semaphore retried = new Semaphore(0);
        replies.put("begin/c/m", () -> {
            if (first.getAndSet(false)) {
                retried.acquireUninterruptibly();
                return "409 {'code':'IN_PROGRESS','outcome':'not_applied'}";
            }
            retried.release();
            return afterSleeping(150, GRANTED);
        });
        client.once("c", MESSAGE, DEFAULTS.withWait(Duration.ZERO), Attempt::check);
        assertEquals(7, requests.get("complete/c/m").number("fence"));
    }

    @Test
    @Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
    void callEndsIfASlowAttemptMakesTheLastEndpointUnusable() {
        AtomicBoolean first = new AtomicBoolean(true);
        Semaphore retries = new Semaphore(0);
        replies.put("process/c/m", () -> {
            if (first.getAndSet(false)) {
                retries.acquireUninterruptibly(4);
                return afterSleeping(50, "413 too large for the proxy"); // It arrives between two retries.
            }
            retries.release();
            return "503 {'code':'NOT_READY','outcome':'refused'}";
        });
        Client hurried = client.withTimeout(Duration.ofSeconds(2));
        Executable call = () -> hurried.process("c", MESSAGE, Txn.of(Op.put("k", "v")));
        assertEquals(Outcome.UNKNOWN, assertThrows(KvonceException.class, call).outcome());
        retries.release(4);
    }

    @Test
    void writeWithoutAResponseCountsAsADelay() {
        CompletableFuture<String> reply = new CompletableFuture<>();
        replies.put("process/c/m", reply::join);
        Client hurried = client.withTimeout(Duration.ofMillis(500));
        assertThrows(KvonceException.class, () -> hurried.process("c", MESSAGE, Txn.of(Op.put("k", "v"))));
        reply.complete(PROCESSED);
        client.once("c", MESSAGE, DEFAULTS.withLease(Duration.ofSeconds(1)), Attempt::check);
        assertTrue(requests.get("begin/c/m").number("lease_ms") > 1000);
    }

    @Test
    void lateGrantThatWasNotRenewedIsGivenBack() {
        AtomicBoolean first = new AtomicBoolean(true);
        String late = "200 {'status':'granted','fence':1,'attempts':1,'lease_ms':1200}";
        replies.put("begin/c/m", () -> first.getAndSet(false) ? afterSleeping(500, late) : GRANTED);
        replies.put("extend/c/m", () -> "507 {'code':'STORAGE_FULL','outcome':'refused'}");
        client.once("c", MESSAGE, DEFAULTS, attempt -> { });
        assertEquals(7, requests.get("complete/c/m").number("fence"));
    }

    @Test
    void writeThatCannotFinishAfterItsWaitIsNotSent() throws Exception {
        Cluster cluster = newCluster(List.of("http://127.0.0.1:" + node.getAddress().getPort()));
        cluster.writeDelayMillis.note(2000);
        cluster.calls.drainPermits();
        Request<Decision> request = new Request<>(
                Request.Kind.PROCESS, "POST", "/v1/inbox/process/c/m", Json.write(new Json()), Decision::read);
        Future<?> call = Cluster.THREADS.submit(
                () -> Checks.failsWith("UNAVAILABLE", () -> request.call(cluster, 2000)));
        while (!cluster.calls.hasQueuedThreads() && !call.isDone()) {
            Thread.sleep(1);
        }
        Thread.sleep(300);
        cluster.calls.release();
        call.get();
        assertEquals(Map.of(), requests);
    }

    private static String afterSleeping(long millis, String reply) {
        Durations.sleep(millis);
        return reply;
    }

    @Test
    void deniedCompletionIsStoredOnceAccessReturns() {
        for (String denial : List.of("401 {'code':'UNAUTHENTICATED'", "403 {'code':'PERMISSION_DENIED'")) {
            AtomicBoolean denied = new AtomicBoolean(true);
            CompletableFuture<Void> stored = new CompletableFuture<>();
            replies.put("complete/c/m", () -> {
                if (denied.getAndSet(false)) {
                    return denial + ",'outcome':'refused'}";
                }
                stored.complete(null);
                return "200 {'status':'processed'}";
            });
            assertThrows(KvonceException.class, () -> client.once("c", MESSAGE, DEFAULTS, Attempt::check));
            assertDoesNotThrow(() -> stored.get(1, TimeUnit.MINUTES), denial);
        }
    }

    @Test
    void operatorsResultNeedNotBeJson() {
        Supplier<String> deliver = () ->
                client.once("c", MESSAGE, DEFAULTS, Serializer.string(), attempt -> fail()).result();
        Map.of("paid", "paid", "42", "42", "\\'paid\\'", "paid").forEach((stored, result) -> {
            replies.put("begin/c/m", () -> "200 {'status':'duplicate','resolved':true,'result':'" + stored + "'}");
            assertEquals(result, deliver.get());
        });
        replies.put("begin/c/m", () -> "200 {'status':'duplicate','resolved':true,'result':''}");
        assertNull(deliver.get());
        replies.put("begin/c/m", () -> "200 {'status':'duplicate','result':'paid'}");
        Checks.failsWith("RESULT_NOT_JSON", deliver::get);
    }

    @Test
    void handlerWithoutResultAcceptsAnExpiredOne() {
        replies.put("begin/c/m", () -> "200 {'status':'duplicate_result_gone'}");
        assertEquals(Receipt.Status.DUPLICATE, client.once("c", MESSAGE, DEFAULTS, attempt -> fail()).status());
    }

    @Test
    void receiptKeepsTheConditionsResultAfterItsOwnHasExpired() {
        for (boolean succeeded : List.of(true, false)) {
            String txn = "{'succeeded':" + succeeded + ",'ops':[],'revision':9}";
            replies.put("process/c/m", () -> "200 {'status':'duplicate_result_gone','txn':" + txn + "}");
            assertEquals(new Txn.Result(succeeded, List.of(), 9), client.process("c", MESSAGE, Txn.of()).txn());
        }
    }

    @Test
    void messageIdOfPostfixIsNotARoundedNumber() {
        assertDoesNotThrow(() -> Message.of("<20270110065915.123456789E23@mail.example.com>"));
        Checks.failsWith("INVALID_ARGUMENT", () -> Message.of("order/" + (double) 1234567890123456789L));
        Checks.failsWith("INVALID_ARGUMENT", () -> Message.of(String.valueOf((double) 1234567890123456789L)));
    }

    @Test
    void oversizedRequestIsNotSent() {
        node.stop(0);
        Client impatient = client.withTimeout(Duration.ofSeconds(1));
        String longKey = "k".repeat(300 << 10);
        String largeValue = "v".repeat(7 << 20);
        for (Executable call : List.<Executable>of(
                () -> impatient.list(longKey).findFirst(),
                () -> impatient.put("k", largeValue),
                () -> impatient.txn(Txn.of(Op.put("k", largeValue))))) {
            assertEquals(Outcome.NOT_APPLIED, Checks.failsWith("REQUEST_TOO_LARGE", call).outcome());
        }
    }

    @Test
    void closedClientDoesNotRuleOutAnEarlierWriteWithTheKey() {
        Client retry = client.withIdempotencyKey("pay-17");
        client.close();
        assertEquals(Outcome.NOT_APPLIED, Checks.failsWith("CLIENT_CLOSED", () -> client.increment("n", 1)).outcome());
        KvonceException error = Checks.failsWith("CLIENT_CLOSED", () -> retry.increment("n", 1));
        assertEquals(Outcome.REFUSED, error.outcome());
        assertEquals("pay-17", error.idempotencyKey());
    }

    @Test
    void failedConnectionNamesTheProxy() {
        String endpoint = "http://127.0.0.1:1";
        String proxy = "through the proxy 127.0.0.1:" + node.getAddress().getPort();
        ProxySelector original = ProxySelector.getDefault();
        ProxySelector.setDefault(ProxySelector.of(node.getAddress())); // It responds with an error page.
        try (Client proxied = Client.builder().endpoints(endpoint).build()) {
            assertTrue(Checks.failsWith("UNEXPECTED_RESPONSE", () -> proxied.get("k")).detail().contains(proxy));
            node.stop(0);
            Client impatient = proxied.withTimeout(Duration.ofMillis(500));
            assertTrue(Checks.failsWith("UNAVAILABLE", () -> impatient.get("k")).detail().contains(proxy));
        } finally {
            ProxySelector.setDefault(original);
        }
        Client direct = client.withTimeout(Duration.ofMillis(500));
        assertFalse(Checks.failsWith("UNAVAILABLE", () -> direct.get("k")).detail().contains("proxy"));
    }

    @Test
    void oldDeadLetterNeedsALastingRecord() {
        replies.put("consumer/c", () -> "200 {'retention_ms':1000}");
        Map.of("404 {'code':'NOT_FOUND','outcome':'not_applied'}", false, "200 {'state':'unrecorded'}", false,
                "200 {'state':'released'}", true, "200 {'state':'completed','age_ms':499}", true,
                "200 {'state':'completed','age_ms':500}", false).forEach((reply, safe) -> {
                    replies.put("message/c/m", () -> reply);
                    assertTrue(client.canReplay("c", MESSAGE, Duration.ofMillis(999)));
                    assertEquals(safe, client.canReplay("c", MESSAGE, Duration.ofSeconds(1)), reply);
                });
    }

    @Test
    void tokenForARemotePlaintextEndpointIsRejected() {
        String remote = "http://127.0.0.1.invalid:1, http://kv.invalid";
        String safe = "https://kv.invalid,http://LOCALHOST:1,http://127.0.0.2:1,http://[::1]:1";
        ClientBuilder exposed = Client.builder().endpoints(safe + "," + remote).token("secret");
        KvonceException error = assertThrows(KvonceException.class, exposed::build);
        assertEquals("cannot send a token to a remote host without TLS: " + remote + "; use https://", error.detail());
        // These clients make no call, so they never connect.
        Client.builder().endpoints(safe).token("secret").build().close();
        Client.builder().endpoints(remote).build().close();
    }

    @Test
    void invalidArgumentsAreRejectedWithoutRevealingSecrets() {
        for (Executable call : List.<Executable>of(
                () -> Client.builder().build(),
                () -> Client.builder().endpoints("127.0.0.1:4301"),
                () -> Client.builder().endpoints("http://127.0.0.1/v1"),
                () -> Client.builder().endpoints("http://app:secret@127.0.0.1"),
                () -> Client.builder().endpoints("http://127.0.0.1").sslContext(SSLContext.getDefault()).build(),
                () -> Client.builder().token("secret\nline"),
                () -> Client.builder().token("\"secret\""),
                () -> Client.builder().tokenFile(Path.of("secret")),
                () -> Client.builder().caFile(Path.of("missing.crt")),
                () -> client.withTimeout(Duration.ZERO),
                () -> client.withIdempotencyKey("é"),
                () -> client.put("a\ud800", "v"),
                () -> client.process("c", MESSAGE, Txn.when().otherwise(Op.delete("k"))),
                () -> Message.of("a\ud800"),
                () -> Message.of("k".repeat(4097)),
                () -> MESSAGE.withEntity("e", -1),
                () -> DEFAULTS.withRerunnable().withIdempotencyWindow(Duration.ofDays(1)),
                () -> SqlInbox.of(Dialect.SQLITE, "c").withTablePrefix("a; b"),
                () -> new RelayOptions(0, Duration.ofSeconds(1), Duration.ofSeconds(1)))) {
            assertFalse(Checks.failsWith("INVALID_ARGUMENT", call).getMessage().contains("secret"));
        }
        client.close();
        Checks.failsWith("CLIENT_CLOSED", () -> client.get("k"));
    }
}
