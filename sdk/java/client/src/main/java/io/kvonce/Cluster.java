package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.System.Logger.Level;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import javax.net.ssl.SSLContext;
import org.jspecify.annotations.Nullable;

/** The connections and the background work that a client shares with its copies. */
final class Cluster {
    static final System.Logger LOG = System.getLogger("io.kvonce");

    // These are platform threads, so that busy handlers cannot starve a lease's renewal.
    static final ExecutorService THREADS = Executors.newCachedThreadPool(Cluster::daemon);

    /** HttpClient opens a connection per concurrent request, and a node serves at most 256 requests at once. */
    static final int MAX_CALLS = 100;

    private static final int MAX_COMPLETIONS = 1000;
    private static final int MAX_ORPHANS = 100;
    private static final long RETRY_PAUSE_MILLIS = 500;

    final List<String> urls;
    final Scope scope;
    final Set<Registration> registrations = ConcurrentHashMap.newKeySet();
    final Semaphore calls = new Semaphore(MAX_CALLS, true);
    final Semaphore urgentCalls = new Semaphore(MAX_CALLS, true);
    /** How long the cluster took to respond to a write. */
    final Recent writeDelayMillis = new Recent();
    /** The setting inbox_lease_max_ms, once a lease has exceeded it. */
    final Recent leaseLimitMillis = new Recent();
    private final HttpClient http;
    private final @Nullable Token token;
    private final AtomicInteger preferred;
    private final Semaphore completions = new Semaphore(MAX_COMPLETIONS);
    private final Semaphore orphans = new Semaphore(MAX_ORPHANS);
    private volatile boolean closed;
    private volatile boolean stopped;

    Cluster(List<String> urls, @Nullable Token token, @Nullable SSLContext tls, Scope scope) {
        HttpClient.Builder builder = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).executor(THREADS);
        this.http = (tls == null ? builder : builder.sslContext(tls)).build();
        this.urls = urls;
        this.scope = scope;
        this.token = token;
        this.preferred = new AtomicInteger(ThreadLocalRandom.current().nextInt(urls.size()));
    }

    static Thread daemon(Runnable task) {
        Thread thread = new Thread(null, task, "kvonce", 0, false);
        thread.setDaemon(true);
        return thread;
    }

    List<String> rotation() {
        List<String> order = new ArrayList<>(urls);
        Collections.rotate(order, -preferred.get());
        return order;
    }

    void prefer(String url) {
        preferred.set(urls.indexOf(url));
    }

    void demote(String url) {
        int index = urls.indexOf(url);
        preferred.compareAndSet(index, (index + 1) % urls.size());
    }

    /**
     * Returns one attempt, which the caller must bound and cancel: a request's own timeout does not
     * cover the body. sendAsync would finish in the common pool, which the application may exhaust.
     */
    Callable<HttpResponse<byte[]>> exchange(String url, Request<?> request) {
        HttpRequest.Builder builder = HttpRequest.newBuilder(URI.create(url + request.target + request.stamp.get()))
                .method(request.method, HttpRequest.BodyPublishers.ofByteArray(request.body))
                .headers("Accept", "application/json", "User-Agent", "kvonce-java");
        request.headers.forEach(builder::setHeader);
        if (token != null) {
            builder.header("Authorization", "Bearer " + token.current());
        }
        return () -> http.send(builder.build(), HttpResponse.BodyHandlers.ofByteArray());
    }

    /** Repeats the report of a handler's outcome in the background, until it returns true. */
    void keepReporting(Message message, BooleanSupplier report) {
        repeat(completions, message, report);
    }

    /** Repeats the return of an unused grant in the background, until it returns true. */
    void keepReturning(Message message, BooleanSupplier giveBack) {
        repeat(orphans, message, giveBack);
    }

    private void repeat(Semaphore slots, Message message, BooleanSupplier step) {
        if (!slots.tryAcquire()) {
            warn("stopped trying to end the grant", message, "too many are waiting for the cluster");
            return;
        }
        THREADS.execute(() -> {
            try {
                while (Durations.sleep(RETRY_PAUSE_MILLIS) && !stopped) {
                    if (step.getAsBoolean()) {
                        return;
                    }
                }
                warn("stopped trying to end the grant", message, "the client was closed");
            } finally {
                slots.release();
            }
        });
    }

    static void warn(String what, Message message, Object why) {
        LOG.log(Level.WARNING, "{0} of message {1}: {2}", what, new String(Json.write(message.key()), UTF_8), why);
    }

    void checkOpen() {
        checkOpen(null);
    }

    /** Throws if the client is closed. An earlier call may have used the caller's key. */
    void checkOpen(@Nullable String idempotencyKey) {
        if (closed) {
            Outcome outcome = idempotencyKey == null ? Outcome.NOT_APPLIED : Outcome.REFUSED;
            var error = new KvonceException("CLIENT_CLOSED", outcome, Action.RETRY, "the client is closed", null);
            error.idempotencyKey = idempotencyKey;
            throw error;
        }
    }

    void close(long timeoutMillis) {
        closed = true;
        long deadline = Durations.now() + timeoutMillis;
        Registration.closeAll(List.copyOf(registrations), timeoutMillis);
        try {
            if (completions.tryAcquire(MAX_COMPLETIONS, Durations.until(deadline), TimeUnit.MILLISECONDS)) {
                completions.release(MAX_COMPLETIONS);
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        stopped = true;
    }
}
