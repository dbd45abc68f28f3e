package io.kvonce;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;

/** Gives each test a scripted node, and a client that has no registration yet. */
@Timeout(120)
abstract class WithScriptedNode {
    /** A reply that waits for this is held back until the test ends, or completes it. */
    final CompletableFuture<String> heldReply = new CompletableFuture<>();
    ScriptedNode node;
    Client client;

    @BeforeEach
    void start() throws IOException {
        node = new ScriptedNode();
        client = node.builder().build();
    }

    @AfterEach
    void stop() {
        heldReply.complete(ScriptedNode.APPLIED);
        client.close();
        node.close();
    }

    static KvonceException failsWith(String code, Outcome outcome, Executable call) {
        KvonceException error = Checks.failsWith(code, call);
        assertEquals(outcome, error.outcome(), error.getMessage());
        return error;
    }

    static void assertOrdinaryKey(String key) {
        assertTrue(key.matches("[0-9a-f]{32}"), key);
    }

    /** Interrupts the calling thread once the node has a request with this text, and never responds to it. */
    void interruptAt(String text, String otherReply) {
        Thread caller = Thread.currentThread();
        node.replies = request -> {
            if (!request.has(text)) {
                return otherReply;
            }
            caller.interrupt();
            return heldReply.join();
        };
    }
}
