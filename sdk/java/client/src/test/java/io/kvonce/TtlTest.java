package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Covers putKeepTtl, refresh and reverse listings, with a scripted node. */
@Timeout(120)
class TtlTest {
    private static final String APPLIED =
            "200 log {'succeeded':true,'revision':7,'ops':[{'number':%d,'deleted':0,'length':0}]}";
    private static final String ENTRY = "{'key':'%s','value':'','version':1,'create_revision':1,'mod_revision':1}";

    private ScriptedNode node;
    private Client client;

    @BeforeEach
    void start() throws IOException {
        node = new ScriptedNode();
        node.replies = request -> APPLIED.formatted(request.has("absent") ? 0 : 1);
        client = node.builder().build();
    }

    @AfterEach
    void stop() {
        client.close();
        node.close();
    }

    private boolean received(String text) {
        return node.requests.stream().anyMatch(request -> request.has(text));
    }

    @Test
    void sendsSingleCallsAsTransactions() {
        Checks.failsWith("INVALID_ARGUMENT", () -> client.refresh("k", Duration.ZERO));
        assertEquals(List.of(), node.requests);
        assertEquals(7, client.putKeepTtl("k", "v"));
        assertTrue(received("[{'put':{'key':'k','value':'v','keep_ttl':true}}]"), node.requests::toString);
        client.refresh("k", Duration.ofMillis(1500));
        assertTrue(received("[{'refresh':{'key':'k','ttl_ms':1500}}]"), node.requests::toString);
        KvonceException error = Checks.failsWith("NOT_FOUND", () -> client.refresh("absent", Duration.ofHours(1)));
        assertEquals(Outcome.NOT_APPLIED, error.outcome());
    }

    @Test
    void listsInReverseWithGrowingPagesAsNeeded() {
        String first = "200 {'next':'/v1/kv?','keys':[" + ENTRY.formatted("c") + "," + ENTRY.formatted("b") + "]}";
        node.replies = request -> request.has("&end=b&") ? "200 {'keys':[" + ENTRY.formatted("a") + "]}" : first;
        assertEquals("c", new String(client.listReverse("").findFirst().orElseThrow().key(), UTF_8));
        assertTrue(received("&end=&limit=10 ") && !received("&end=b&"), node.requests::toString);
        List<String> keys = client.listReverse("").map(entry -> new String(entry.key(), UTF_8)).toList();
        assertEquals(List.of("c", "b", "a"), keys);
        assertTrue(received("&end=b&limit=20 "), node.requests::toString);
    }
}
