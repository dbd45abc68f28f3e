package io.kvonce;

import static io.kvonce.ScriptedNode.APPLIED;
import static io.kvonce.ScriptedNode.CLUSTER_ID;
import static io.kvonce.ScriptedNode.DENIED;
import static io.kvonce.ScriptedNode.TLS_REQUIRED;
import static io.kvonce.ScriptedNode.decision;
import static io.kvonce.ScriptedNode.problem;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.kvonce.ScriptedNode.Received;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** Covers repeating a default write with the idempotency key of its error. */
class TicketTest extends WithScriptedNode {
    private static final String DOT = "\u00b7";
    private static final String TICKET = ticket("12.4.3");

    private static String ticket(String numbers) {
        return "kvonce-write" + DOT + String.join(".", CLUSTER_ID, numbers, "a".repeat(32), "b".repeat(32));
    }

    @Test
    void repeatSendsTheSameRequestFromAnyClient() {
        node.replyToNumbered(DENIED, DENIED, APPLIED);
        Checks.failsWith("PERMISSION_DENIED", () -> client.put("k", "v"));
        KvonceException error = failsWith("PERMISSION_DENIED", Outcome.REFUSED, () -> client.increment("n", 1));
        Received first = node.last();
        String parts = String.join(".", CLUSTER_ID, "1.2.1", first.get("salt"), first.secret());
        assertEquals("kvonce-write" + DOT + parts, error.idempotencyKey());

        Client stranger = node.builder().token(Bytes.hexToken()).build();
        assertEquals(5, stranger.withIdempotencyKey(" " + error.idempotencyKey() + "\n").increment("n", 1));
        assertEquals(first, node.last());
        assertEquals(1, node.registeredClients());
    }

    @Test
    void repeatAcknowledgesNothing() {
        node.replyToNumbered(APPLIED.replace("}", ",'padding':'" + "x".repeat(5000) + "'}"));
        client.withIdempotencyKey(TICKET).txn(Txn.of(Op.get("k")));
        assertEquals(List.of("12.4.3"), node.requests.stream().map(Received::numbers).toList());
    }

    @Test
    void declinedRepeatNeverUsesAKey() {
        for (String code : List.of("CLIENT_EXPIRED", "CANCELLED", "ANSWER_TOO_LARGE", "BELOW_MIN")) {
            node.replyToNumbered(decision(410, code, "not_applied"));
            assertRepeatFails(code, Outcome.NOT_APPLIED);
        }
        node.replyToNumbered(problem(507, "ANSWERS_FULL", "refused"), decision(409, "CANCELLED", "not_applied"));
        assertRepeatFails("CANCELLED", Outcome.NOT_APPLIED);
        assertTrue(node.last().has("&cancel"));
        assertEquals(List.of(), node.keyed());
    }

    @Test
    void repeatThatCanLearnNothingIsUnknownAtOnce() {
        for (String reply : List.of(problem(503, "WRONG_CLUSTER", "refused"), decision(410, "WRONG_CLUSTER", "unknown"),
                decision(410, "UNKNOWN_CLIENT", "unknown"), decision(409, "STALE_SEQUENCE", "unknown"))) {
            node.replyToNumbered(reply, APPLIED);
            String code = reply.split("'")[3];
            assertTrue(assertRepeatFails(code, Outcome.UNKNOWN).detail().contains("no repeat can tell more"));
        }
        node.replyToNumbered(problem(403, "WRONG_SECRET", "refused"));
        assertTrue(assertRepeatFails("WRONG_SECRET", Outcome.UNKNOWN).detail().contains("only its own user"));
        node.replyToNumbered(decision(422, "SEQUENCE_REUSED", "unknown"));
        assertTrue(assertRepeatFails("SEQUENCE_REUSED", Outcome.UNKNOWN).detail().contains("arguments differ"));
    }

    @Test
    void lateRepeatIsAppliedUnlessTheWriteWasConditional() {
        node.replyToNumbered(decision(410, "CLIENT_EXPIRED", "applied"));
        assertRepeatFails("CLIENT_EXPIRED", Outcome.APPLIED);
        Client retry = client.withIdempotencyKey(TICKET);
        failsWith("CLIENT_EXPIRED", Outcome.UNKNOWN, () -> retry.compareAndSwap("k", null, "v"));
        failsWith("CLIENT_EXPIRED", Outcome.UNKNOWN, () -> retry.refresh("k", Duration.ofHours(1)));
    }

    @Test
    void acknowledgedTicketFailsWithoutARequest() {
        Client retry = client.withIdempotencyKey(ticket("12.4.5"));
        failsWith("ANSWER_GONE", Outcome.APPLIED, () -> retry.put("k", "v"));
        failsWith("ANSWER_GONE", Outcome.UNKNOWN, () -> retry.compareAndSwap("k", null, "v"));
        assertEquals(List.of(), node.requests);
    }

    @Test
    void unsentRepeatIsRefused() {
        node.replyToNumbered(TLS_REQUIRED);
        assertRepeatFails("UNEXPECTED_RESPONSE", Outcome.REFUSED);
        client.close();
        assertRepeatFails("CLIENT_CLOSED", Outcome.REFUSED);
    }

    @Test
    void damagedTicketNeverRunsAsANewKey() {
        for (String key : List.of(TICKET.substring(0, 100), TICKET.substring(0, 13), TICKET + "0", '"' + TICKET + '"',
                TICKET.replace(DOT, ""), TICKET.replace(DOT, "?"), TICKET.replace(DOT, "%C2%B7"),
                TICKET.replace(DOT, "\\u00b7"), ticket("12." + "9".repeat(20) + ".3"))) {
            Executable repeat = () -> client.withIdempotencyKey(key).put("k", "v");
            assertEquals(key, failsWith("INVALID_ARGUMENT", Outcome.UNKNOWN, repeat).idempotencyKey());
        }
        assertEquals(List.of(), node.requests);
    }

    private KvonceException assertRepeatFails(String code, Outcome outcome) {
        Client retry = client.withIdempotencyKey(TICKET);
        KvonceException error = failsWith(code, outcome, () -> retry.increment("n", -1));
        assertEquals(TICKET, error.idempotencyKey());
        return error;
    }
}
