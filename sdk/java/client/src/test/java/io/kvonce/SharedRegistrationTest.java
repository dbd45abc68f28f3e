package io.kvonce;

import static io.kvonce.ScriptedNode.APPLIED;
import static io.kvonce.ScriptedNode.DENIED;
import static io.kvonce.ScriptedNode.problem;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.kvonce.Lifetime.Moment;
import io.kvonce.ScriptedNode.Received;
import java.lang.ref.WeakReference;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Covers which default writes share a registration, and when they take a new one. */
class SharedRegistrationTest extends WithScriptedNode {
    private static final long HOUR = 3_600_000;
    private static final Identity.Terms TERMS = new Identity.Terms(new Identity("c", "1", "s"), 2 * HOUR, 8);
    private static final List<String> TLS_URLS = List.of("https://a.invalid", "https://b.invalid");

    @Test
    void clientsWithTheSameTokenShareOneRegistrationEvenAfterClosing() {
        for (int sequence = 1; sequence <= 5; sequence++) {
            try (Client another = node.builder().build()) {
                another.put("k", "v");
            }
            assertEquals("1." + sequence + "." + sequence, node.last().numbers());
        }
        assertEquals(1, node.registeredClients());
        assertEquals(List.of(), node.matching("/close"));

        node.builder().token(Bytes.hexToken()).build().put("k", "v");
        assertEquals("2.1.1", node.last().numbers());
    }

    @Test
    void rotatedTokenFileKeepsItsRegistration(@TempDir Path directory) throws Exception {
        for (String token : List.of("old", "new")) {
            Path file = Files.writeString(directory.resolve("token"), token);
            node.builder().tokenFile(file).build().put("k", "v");
        }
        assertEquals("1.2.2", node.last().numbers());
    }

    @Test
    void tlsContextSeparatesOnlyClientsWithoutAToken() throws Exception {
        SSLContext one = SSLContext.getInstance("TLS");
        SSLContext other = SSLContext.getInstance("TLS");
        List<String> reordered = List.of(TLS_URLS.get(1), TLS_URLS.get(0));
        assertEquals(Scope.of(TLS_URLS, null, one), Scope.of(reordered, null, one));
        assertNotEquals(Scope.of(TLS_URLS, null, one), Scope.of(TLS_URLS, null, other));
        assertEquals(Scope.of(TLS_URLS, Token.of("t"), one), Scope.of(TLS_URLS, Token.of("t"), other));
    }

    @Test
    void tableKeepsNoClientAndNoTlsContextAlive() throws Exception {
        WeakReference<Object> cluster = writeThroughUnclosedClient();
        WeakReference<Object> context = useScopeWithTlsContext();
        Checks.eventually(() -> {
            System.gc();
            return cluster.get() == null && context.get() == null;
        });
        node.builder().token(node.url()).build().put("k", "v");
        assertEquals("2", node.last().get("sequence"));
    }

    private WeakReference<Object> writeThroughUnclosedClient() {
        List<String> urls = List.of(node.url());
        Token token = Token.of(node.url());
        Cluster cluster = new Cluster(urls, token, null, Scope.of(urls, token, null));
        new Client(cluster, 60_000, null).put("k", "v");
        return new WeakReference<>(cluster);
    }

    private static WeakReference<Object> useScopeWithTlsContext() throws Exception {
        SSLContext context = SSLContext.getInstance("TLS");
        SharedRegistrations.current(Scope.of(TLS_URLS, null, context));
        return new WeakReference<>(context);
    }

    @Test
    void writesLeaveNoThreadRunning() throws Exception {
        Set<Thread> before = threadsInTheLibrary();
        client.put("k", "v");
        node.replyToNumbered(DENIED);
        Checks.failsWith("PERMISSION_DENIED", () -> client.put("k", "v"));
        Checks.eventually(() -> before.containsAll(threadsInTheLibrary()));
        assertEquals(Set.of("/v1/clients/register", "/v1/kv/k"),
                node.requests.stream().map(request -> request.target().split("\\?")[0]).collect(Collectors.toSet()));
    }

    private static Set<Thread> threadsInTheLibrary() {
        return Thread.getAllStackTraces().keySet().stream()
                .filter(thread -> Stream.of(thread.getStackTrace())
                        .anyMatch(frame -> frame.getClassName().startsWith("io.kvonce.")))
                .collect(Collectors.toSet());
    }

    @Test
    void unusableRegistrationIsDroppedWhenAnotherIsAdded() throws Exception {
        Scope scope = Scope.of(TLS_URLS, Token.of(Bytes.hexToken()), null);
        WeakReference<SharedRegistration> dropped = new WeakReference<>(SharedRegistrations.current(scope));
        assertSame(dropped.get(), SharedRegistrations.current(scope));
        dropped.get().retire();
        client.put("k", "v");
        Checks.eventually(() -> {
            System.gc();
            return dropped.get() == null;
        });
        assertNotSame(dropped.get(), SharedRegistrations.current(scope));
    }

    @Test
    void firstWriteDoesNotWaitForASlowRegistration() throws Exception {
        AtomicBoolean first = new AtomicBoolean(true);
        CompletableFuture<Void> arrived = new CompletableFuture<>();
        node.registrations = request -> {
            if (!first.getAndSet(false)) {
                return node.register(request);
            }
            arrived.complete(null);
            return heldReply.join();
        };
        Future<Long> slow = Cluster.THREADS.submit(() -> client.put("slow", "v"));
        arrived.join();
        client.put("fast", "v");
        heldReply.complete(problem(409, "VERIFIER_USED", "refused"));
        assertEquals(7, slow.get());
        assertEquals("1", node.matching("/slow").get(0).get("client_id"));
        assertEquals(1, node.matching("/register").stream().map(Received::secret).distinct().count());
        assertEquals(List.of(), node.keyed());
    }

    @Test
    void queuedWriteTakesNoNumberAndDropsItsRegistration() throws Exception {
        List<String> urls = List.of(node.url());
        Scope scope = Scope.of(urls, Token.of(Bytes.hexToken()), null);
        Cluster busy = new Cluster(urls, null, null, scope);
        Client queued = new Client(busy, 60_000, null);
        Client free = new Client(new Cluster(urls, null, null, scope), 60_000, null);

        for (String expected : List.of("1.2.2", "1.4.4")) { // At first it waits to register, and then to write.
            int slots = busy.calls.drainPermits();
            Future<Long> write = Cluster.THREADS.submit(() -> queued.put("queued", "v"));
            Checks.eventually(busy.calls::hasQueuedThreads);
            free.put("k", "v");
            busy.calls.release(slots);
            write.get();
            assertEquals(expected, node.last().numbers());
        }
        assertEquals(1, node.matching("/register").size());
    }

    @Test
    void writeAfterHalfTheTtlTakesANewRegistration() throws Exception {
        node.ttlMillis = 400;
        client.put("k", "v");
        String first = node.last().get("client_id");
        Moment written = Moment.now();
        Checks.eventually(() -> written.age() > 200);
        client.put("k", "v");
        assertNotEquals(first, node.last().get("client_id"));
        assertEquals(List.of(), node.keyed());
    }

    @Test
    void eitherClockEndsAnIdleRegistration() {
        Moment now = Moment.now();
        assertTrue(acceptedAt(new Moment(now.monotonic() - HOUR / 2, now.wall() - HOUR / 2)).isUsable());
        assertFalse(acceptedAt(new Moment(now.monotonic() - HOUR, now.wall())).isUsable());
        assertFalse(acceptedAt(new Moment(now.monotonic(), now.wall() - HOUR)).isUsable());
    }

    @Test
    void idleTimeStartsWhenTheLatestResolvedWriteWasSent() {
        SharedRegistration registration = acceptedAt(Moment.now());
        Moment beforeSleep = new Moment(Durations.now(), System.currentTimeMillis() - HOUR);
        long slow = registration.assign(beforeSleep).orElseThrow();
        long unsent = registration.assign(Moment.now()).orElseThrow();
        long resolved = registration.assign(Moment.now()).orElseThrow();
        registration.settleApplied(slow, 0);
        assertFalse(registration.isUsable());
        registration.settleNotApplied(unsent, false);
        assertFalse(registration.isUsable());
        registration.settleNotApplied(resolved, true);
        assertTrue(registration.isUsable());
    }

    private static SharedRegistration acceptedAt(Moment arrived) {
        SharedRegistration registration = new SharedRegistration();
        registration.accept(TERMS, arrived);
        return registration;
    }

    @Test
    void fullWindowLeadsToANewRegistration() throws Exception {
        node.window = 4;
        node.replies = request -> {
            if (node.matching("&sequence=").stream().map(Received::numbers).distinct().count() >= 12) {
                heldReply.complete(APPLIED);
            }
            return heldReply.join();
        };
        Callable<Long> write = () -> client.put("k", "v");
        for (Future<Long> revision : Cluster.THREADS.invokeAll(Collections.nCopies(12, write))) {
            assertEquals(7, revision.get());
        }
        assertTrue(node.matching("&sequence=").stream().allMatch(request -> request.get("sequence").matches("[1-4]")));
        assertEquals(List.of(), node.keyed());
    }

    @Test
    void busyClientWaitsForTheCallThatIsRegistering() throws Exception {
        List<String> urls = List.of(node.url());
        Scope scope = Scope.of(urls, Token.of(Bytes.hexToken()), null);
        Cluster busy = new Cluster(urls, null, null, scope);
        busy.writeDelayMillis.note(60_000);
        SharedRegistration registration = SharedRegistrations.current(scope);
        registration.requested.set(true);
        Thread writer = new Thread(() -> new Client(busy, 600_000, null).put("k", "v"));
        writer.start();
        Checks.eventually(() -> writer.getState() == Thread.State.TIMED_WAITING || !writer.isAlive());

        registration.accept(new Identity.Terms(new Identity("ab", "7", "cd"), 300_000, 1024), Moment.now());
        registration.requestEnded.countDown();
        writer.join();
        assertEquals(List.of(), node.matching("/register"));
        assertEquals("7.1.1", node.last().numbers());
    }

    @Test
    void responsesOfConcurrentWritesCountTogether() {
        SharedRegistration registration = new SharedRegistration();
        registration.accept(new Identity.Terms(new Identity("ab", "1", "cd"), 300_000, 1024), Moment.now());
        for (int writes : List.of(1, 2, 4)) {
            List<Long> sequences =
                    Stream.generate(() -> registration.assign(Moment.now()).orElseThrow()).limit(writes).toList();
            for (long sequence : sequences) {
                assertFalse(registration.needsAcknowledgment());
                registration.settleApplied(sequence, 1500);
            }
            assertEquals(writes == 4, registration.needsAcknowledgment());
        }
    }

    @Test
    void unresolvedWriteIsNeverAcknowledgedAndOnly64FollowIt() {
        node.replyToNumbered(DENIED, APPLIED);
        Checks.failsWith("PERMISSION_DENIED", () -> client.put("k", "v"));
        for (int sequence = 2; sequence <= 65; sequence++) {
            client.put("k", "v");
            assertEquals("1." + sequence + ".1", node.last().numbers());
        }
        client.put("k", "v");
        assertEquals("2.1.1", node.last().numbers());
    }
}
