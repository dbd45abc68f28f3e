package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.UnaryOperator;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Covers putKeepTtl, refresh and reverse listings, with a scripted node. */
@Timeout(120)
class TtlTest {
    private static final String APPLIED =
            "200 {'succeeded':true,'revision':7,'ops':[{'number':%d,'deleted':0,'length':0}]}";
    private static final String ENTRY = "{'key':'%s','value':'','version':1,'create_revision':1,'mod_revision':1}";

    private final List<String> requests = new CopyOnWriteArrayList<>();
    private volatile UnaryOperator<String> replies = request -> APPLIED.formatted(request.contains("absent") ? 0 : 1);
    private HttpServer node;
    private Client client;

    @BeforeEach
    void start() throws IOException {
        node = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        node.createContext("/", this::serve);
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
        String request = exchange.getRequestURI() + " " + new String(exchange.getRequestBody().readAllBytes(), UTF_8);
        requests.add(request.replace('"', '\''));
        String reply = replies.apply(request);
        exchange.sendResponseHeaders(Integer.parseInt(reply.substring(0, 3)), 0);
        exchange.getResponseBody().write(reply.substring(4).replace('\'', '"').getBytes(UTF_8));
        exchange.close();
    }

    private boolean received(String text) {
        return requests.stream().anyMatch(request -> request.contains(text));
    }

    @Test
    void sendsSingleCallsAsTransactions() {
        Checks.failsWith("INVALID_ARGUMENT", () -> client.refresh("k", Duration.ZERO));
        assertEquals(List.of(), requests);
        assertEquals(7, client.putKeepTtl("k", "v"));
        assertTrue(received("[{'put':{'key':'k','value':'v','keep_ttl':true}}]"), requests::toString);
        client.refresh("k", Duration.ofMillis(1500));
        assertTrue(received("[{'refresh':{'key':'k','ttl_ms':1500}}]"), requests::toString);
        KvonceException error = Checks.failsWith("NOT_FOUND", () -> client.refresh("absent", Duration.ofHours(1)));
        assertEquals(Outcome.NOT_APPLIED, error.outcome());
    }

    @Test
    void listsInReverseWithGrowingPagesAsNeeded() {
        String first = "200 {'next':'/v1/kv?','keys':[" + ENTRY.formatted("c") + "," + ENTRY.formatted("b") + "]}";
        replies = request -> request.contains("&end=b&") ? "200 {'keys':[" + ENTRY.formatted("a") + "]}" : first;
        assertEquals("c", new String(client.listReverse("").findFirst().orElseThrow().key(), UTF_8));
        assertTrue(received("&end=&limit=10 ") && !received("&end=b&"), requests::toString);
        List<String> keys = client.listReverse("").map(entry -> new String(entry.key(), UTF_8)).toList();
        assertEquals(List.of("c", "b", "a"), keys);
        assertTrue(received("&end=b&limit=20 "), requests::toString);
    }
}
