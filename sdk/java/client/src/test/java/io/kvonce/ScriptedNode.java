package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * A node that registers clients, and lets a test script its other responses. A reply is a status, the
 * word "log" if the log decided it, and a body with single quotes.
 */
final class ScriptedNode implements AutoCloseable {
    static final String CLUSTER_ID = "c".repeat(32);
    static final String APPLIED = "200 log {'value':5,'succeeded':true,'ops':[],'revision':7}";
    static final String LOST = "504 {'code':'TIMEOUT','outcome':'unknown'}";
    static final String DENIED = "403 {'code':'PERMISSION_DENIED','outcome':'refused'}";
    /** It shows at once that a request had no effect, as a failed connection does only at the timeout. */
    static final String TLS_REQUIRED = "400 This port requires HTTPS";

    final List<Received> requests = new CopyOnWriteArrayList<>();
    volatile Function<Received, String> replies = request -> APPLIED;
    volatile Function<Received, String> registrations = this::register;
    volatile long ttlMillis = 3_600_000;
    volatile long window = 1024;

    private final Map<String, Integer> clientIds = new ConcurrentHashMap<>();
    private final AtomicInteger lastClientId = new AtomicInteger();
    // A later test may get the same port, but must not get this test's shared registration.
    private final String token = Bytes.hexToken();
    private final HttpServer server;

    /** A request. The key and the secret are null if their headers are missing. */
    record Received(String target, String body, String key, String secret) {
        boolean has(String text) {
            return (target + " " + body).contains(text);
        }

        /** Returns a query parameter, or null. */
        String get(String name) {
            Matcher parameter = Pattern.compile("[?&]" + name + "=([^&]*)").matcher(target);
            return parameter.find() ? parameter.group(1) : null;
        }

        /** Returns the client ID, the sequence number and the first outstanding number. */
        String numbers() {
            return get("client_id") + "." + get("sequence") + "." + get("first_outstanding");
        }

        boolean isNumbered() {
            return get("sequence") != null;
        }
    }

    ScriptedNode() throws IOException {
        server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 256);
        server.createContext("/", this::serve);
        server.setExecutor(Cluster.THREADS);
        server.start();
    }

    static String problem(int status, String code, String outcome) {
        return status + " {'code':'" + code + "','outcome':'" + outcome + "'}";
    }

    static String decision(int status, String code, String outcome) {
        return problem(status, code, outcome).replaceFirst(" ", " log ");
    }

    String url() {
        return "http://127.0.0.1:" + server.getAddress().getPort();
    }

    ClientBuilder builder() {
        return Client.builder().endpoints(url()).token(token).timeout(Duration.ofMinutes(1));
    }

    String register(Received request) {
        int id = clientIds.computeIfAbsent(request.secret(), secret -> lastClientId.incrementAndGet());
        String terms = "200 {'cluster_id':'%s','client_id':'%s','ttl_ms':%s,'window':%s}";
        return terms.formatted(CLUSTER_ID, id, ttlMillis, window);
    }

    /** Gives the numbered requests these replies in turn, and then only the last. Others succeed. */
    void replyToNumbered(String... script) {
        AtomicInteger next = new AtomicInteger();
        replies = request ->
                request.isNumbered() ? script[Math.min(next.getAndIncrement(), script.length - 1)] : APPLIED;
    }

    int registeredClients() {
        return clientIds.size();
    }

    Received last() {
        return requests.get(requests.size() - 1);
    }

    List<Received> matching(String text) {
        return requests.stream().filter(request -> request.has(text)).toList();
    }

    List<Received> keyed() {
        return requests.stream().filter(request -> request.key() != null).toList();
    }

    private void serve(HttpExchange exchange) throws IOException {
        String body = new String(exchange.getRequestBody().readAllBytes(), UTF_8).replace('"', '\'');
        String key = exchange.getRequestHeaders().getFirst("Idempotency-Key");
        String secret = exchange.getRequestHeaders().getFirst(Identity.SECRET_HEADER);
        String unquotedKey = key == null ? null : key.replace("\"", "");
        Received request = new Received(exchange.getRequestURI().toString(), body, unquotedKey, secret);
        requests.add(request);
        respond(exchange, (request.has("/register") ? registrations : replies).apply(request));
    }

    private static void respond(HttpExchange exchange, String reply) throws IOException {
        String body = reply.substring("200 ".length());
        if (body.startsWith("log ")) {
            exchange.getResponseHeaders().add("Kvonce-Index", "9");
            body = body.substring("log ".length());
        }
        exchange.getResponseHeaders().add("Kvonce-Revision", "7");
        // On a reused connection, each response of this server would wait for a delayed TCP acknowledgment.
        exchange.getResponseHeaders().add("Connection", "close");
        exchange.sendResponseHeaders(Integer.parseInt(reply.substring(0, 3)), 0);
        exchange.getResponseBody().write(body.replace('\'', '"').getBytes(UTF_8));
        exchange.close();
    }

    @Override
    public void close() {
        server.stop(0);
    }
}
