package io.kvonce;

import static io.kvonce.ScriptedNode.APPLIED;
import static io.kvonce.ScriptedNode.DENIED;
import static io.kvonce.ScriptedNode.LOST;
import static io.kvonce.ScriptedNode.TLS_REQUIRED;
import static io.kvonce.ScriptedNode.decision;
import static io.kvonce.ScriptedNode.problem;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.kvonce.ScriptedNode.Received;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** Covers the results of a client's write without an idempotency key. */
class DefaultWriteTest extends WithScriptedNode {
    private static final Txn READING = Txn.when(Compare.key("k").exists(true)).then(Op.get("a")).otherwise(Op.get("b"));
    private static final String LARGE = APPLIED.replace("}", ",'padding':'" + "x".repeat(4096) + "'}");

    @Test
    void writesKeepTheirRoutesAndHaveNumbersInsteadOfKeys() {
        client.put("k", "v");
        client.increment("n", 2);
        client.delete("k");
        client.compareAndSwap("k", null, "v");
        List<Received> writes = node.matching("&sequence=");
        assertEquals(List.of("/v1/kv/k?", "/v1/incr/n?by=2&", "/v1/kv/k?", "/v1/txn?"),
                writes.stream().map(request -> request.target().split("cluster_id")[0]).toList());
        assertEquals(List.of("1.1.1", "1.2.2", "1.3.3", "1.4.4"), writes.stream().map(Received::numbers).toList());
        assertEquals(4, writes.stream().map(request -> request.get("salt")).distinct().count());
        assertEquals(List.of(), node.keyed());
        assertEquals(5, node.requests.size());
        assertTrue(node.requests.get(0).get("name").endsWith("%3A" + ProcessHandle.current().pid()));
    }

    @Test
    void callersKeyNeedsNoRegistration() {
        client.withIdempotencyKey("kvonce-write-17").put("k", "v");
        client.withIdempotencyKey("report-17").txn(READING);
        assertEquals(List.of("kvonce-write-17", "report-17"), node.requests.stream().map(Received::key).toList());
    }

    @Test
    void declinedWriteIsSettledAndGetsNoSecondChance() {
        node.replyToNumbered(decision(409, "BELOW_MIN", "not_applied"), APPLIED);
        KvonceException error = failsWith("BELOW_MIN", Outcome.NOT_APPLIED, () -> client.increment("n", -1));
        Client repeat = client.withIdempotencyKey(error.idempotencyKey());
        failsWith("ANSWER_GONE", Outcome.NOT_APPLIED, () -> repeat.increment("n", -1));
        client.put("k", "v");
        assertEquals("1.2.2", node.last().numbers());
    }

    @Test
    void unresolvedWriteKeepsOnlyOneLargeResponse() {
        node.replyToNumbered(problem(403, "NOT_ALLOWED", "refused"), LARGE);
        failsWith("NOT_ALLOWED", Outcome.REFUSED, () -> client.increment("n", 1));
        client.increment("n", 1);
        client.increment("n", 1);
        List<String> numbers = node.matching("&sequence=").stream().map(Received::numbers).toList();
        assertEquals(List.of("1.1.1", "1.2.1", "2.1.1"), numbers);
    }

    @Test
    void onlyTheLogResolvesANumber() {
        node.replyToNumbered(APPLIED.replace("log ", ""), APPLIED);
        client.put("k", "v");
        assertEquals(2, node.matching("&sequence=1&").size());

        node.replyToNumbered(problem(400, "INVALID_ARGUMENT", "not_applied"));
        KvonceException error = failsWith("INVALID_ARGUMENT", Outcome.REFUSED, () -> client.put("k", "v"));
        assertEquals(2, Ticket.parse(error.idempotencyKey()).sequence());
    }

    @Test
    void writeThatReachedNoNodeIsNotAppliedAndSettled() {
        node.replyToNumbered(TLS_REQUIRED, APPLIED);
        KvonceException error = failsWith("UNEXPECTED_RESPONSE", Outcome.NOT_APPLIED, () -> client.put("k", "v"));
        assertOrdinaryKey(error.idempotencyKey());
        client.put("k", "v");
        assertEquals("1.2.2", node.last().numbers());
    }

    @Test
    void failedRegistrationIsTheWritesError() {
        node.registrations = request -> problem(401, "UNAUTHENTICATED", "refused");
        Executable write = () -> client.put("k", "v");
        assertOrdinaryKey(failsWith("UNAUTHENTICATED", Outcome.NOT_APPLIED, write).idempotencyKey());
        for (String reply : List.of(LOST, "429 slow down", "408 too slow")) {
            node.registrations = request -> reply;
            Client impatient = client.withTimeout(Duration.ofMillis(200));
            KvonceException error = assertThrows(KvonceException.class, () -> impatient.put("k", "v"));
            assertEquals(Outcome.NOT_APPLIED, error.outcome());
            assertOrdinaryKey(error.idempotencyKey());
        }
        assertEquals(List.of(), node.matching("/v1/kv"));
    }

    @Test
    void interruptedWriteHasATicketOnceItHasANumber() {
        Thread.currentThread().interrupt();
        assertOrdinaryKey(failsWith("NOT_SENT", Outcome.NOT_APPLIED, () -> client.put("k", "v")).idempotencyKey());
        assertTrue(Thread.interrupted());

        interruptAt("/held", APPLIED);
        KvonceException error = failsWith("UNANSWERED", Outcome.UNKNOWN, () -> client.put("held", "v"));
        assertTrue(Thread.interrupted());
        assertEquals(1, Ticket.parse(error.idempotencyKey()).sequence());
        client.put("k", "v");
        assertEquals("1.2.1", node.last().numbers());
    }

    @Test
    void lostResponseLeavesAConditionalWriteUnknown() {
        for (String code : List.of("CLIENT_EXPIRED", "ANSWER_GONE")) {
            assertEquals(Outcome.APPLIED, afterLostResponse(code, () -> client.increment("n", 1)));
            assertEquals(Outcome.APPLIED, afterLostResponse(code, () -> client.txn(Txn.of(Op.delete("k")))));
            assertEquals(Outcome.UNKNOWN, afterLostResponse(code, () -> client.compareAndSwap("k", "a", "b")));
            assertEquals(Outcome.UNKNOWN, afterLostResponse(code, () -> client.refresh("k", Duration.ofHours(1))));
        }
    }

    private Outcome afterLostResponse(String code, Executable write) {
        node.replyToNumbered(LOST, decision(410, code, "applied"));
        KvonceException error = Checks.failsWith(code, write);
        assertEquals(node.last().get("salt"), Ticket.parse(error.idempotencyKey()).salt());
        return error.outcome();
    }

    @Test
    void copyOfASnapshotNeverClaimsTheOtherCopysWrite() {
        node.replyToNumbered(decision(410, "CLIENT_EXPIRED", "applied"));
        failsWith("CLIENT_EXPIRED", Outcome.UNKNOWN, () -> client.put("k", "v"));
        assertEquals(List.of(), node.keyed());

        node.replyToNumbered(decision(422, "SEQUENCE_REUSED", "unknown"), APPLIED);
        assertEquals(5, client.increment("n", 1));
        assertEquals(1, node.keyed().size());
        client.put("k", "v");
        assertEquals("3.1.1", node.last().numbers());
        assertEquals(List.of(), node.matching("first_outstanding=2"));
    }

    @Test
    void writeThatMayHaveRunEndsItsRegistrationWithoutAKey() {
        for (String reply : List.of(
                decision(410, "UNKNOWN_CLIENT", "unknown"), decision(410, "WRONG_CLUSTER", "unknown"),
                decision(409, "STALE_SEQUENCE", "unknown"), decision(422, "SEQUENCE_REUSED", "unknown"),
                problem(503, "WRONG_CLUSTER", "refused"), problem(403, "WRONG_SECRET", "refused"))) {
            node.replyToNumbered(LOST, reply, APPLIED);
            KvonceException error = assertThrows(KvonceException.class, () -> client.put("k", "v"), reply);
            assertEquals(Outcome.UNKNOWN, error.outcome(), reply);
            client.put("k", "v");
            assertNotEquals(Ticket.parse(error.idempotencyKey()).identity().clientId(), node.last().get("client_id"));
        }
        assertEquals(List.of(), node.keyed());
    }

    @Test
    void largeResponseIsAcknowledgedBeforeTheCallReturns() {
        client.put("k", "v");
        assertEquals(List.of(), node.matching("/keepalive"));
        node.replies = request -> request.isNumbered() ? LARGE : DENIED;
        assertEquals(5, client.increment("n", 1));
        assertTrue(node.last().has("/keepalive"));
        assertEquals("3", node.last().get("first_outstanding"));

        node.replyToNumbered(APPLIED);
        client.put("k", "v");
        assertEquals(1, node.matching("/keepalive").size());
    }

    @Test
    void earlierWriteAcknowledgesALargeResponseThatOvertookIt() throws Exception {
        node.replies = request -> request.has("/held") ? heldReply.join() : LARGE;
        Future<Long> held = Cluster.THREADS.submit(() -> client.put("held", "v"));
        Checks.eventually(() -> !node.matching("/held").isEmpty());
        client.increment("n", 1);
        assertEquals(List.of(), node.matching("/keepalive"));
        heldReply.complete(APPLIED);
        held.get();
        assertEquals("3", node.matching("/keepalive").get(0).get("first_outstanding"));
    }

    @Test
    void declinedWriteAcknowledgesALargeResponseThatOvertookIt() throws Exception {
        node.replies = request -> request.has("/held") ? heldReply.join() : LARGE;
        Future<KvonceException> held = Cluster.THREADS.submit(
                () -> failsWith("BELOW_MIN", Outcome.NOT_APPLIED, () -> client.increment("held", -1)));
        Checks.eventually(() -> !node.matching("/held").isEmpty());
        client.increment("n", 1);
        heldReply.complete(decision(409, "BELOW_MIN", "not_applied"));
        held.get();
        assertEquals(1, node.matching("/keepalive").size());
    }

    @Test
    void interruptedAcknowledgmentStillReturnsTheResult() {
        interruptAt("/keepalive", LARGE);
        assertEquals(5, client.increment("n", 1));
        assertTrue(Thread.interrupted());
    }

    @Test
    void ephemeralPutIsRejectedBeforeAnythingIsSent() {
        Txn txn = Txn.when().otherwise(Op.putEphemeral("k", "v"));
        assertOrdinaryKey(failsWith("INVALID_ARGUMENT", Outcome.NOT_APPLIED, () -> client.txn(txn)).idempotencyKey());
        Client keyed = client.withIdempotencyKey("order-1");
        assertEquals("order-1", Checks.failsWith("INVALID_ARGUMENT", () -> keyed.txn(txn)).idempotencyKey());
        assertEquals(List.of(), node.requests);
    }

    @Test
    void readingTransactionHasNoKeyAndNoNumber() {
        client.txn(READING);
        client.txn(Txn.when(Compare.key("k").exists(true)));
        assertEquals(List.of("/v1/txn", "/v1/txn"), node.requests.stream().map(Received::target).toList());
        assertEquals(List.of(), node.keyed());

        client.txn(READING.otherwise(Op.delete("k")));
        assertTrue(node.last().isNumbered());
    }

    @Test
    void readingTransactionIsANumberedWriteForAnOldNode() {
        node.replies = request ->
                request.isNumbered() ? APPLIED : problem(400, "IDEMPOTENCY_KEY_REQUIRED", "not_applied");
        assertTrue(client.txn(READING).succeeded());
        assertEquals("1.1.1", node.last().numbers());
    }

    @Test
    void missingKeyOfAFailedReadRepeatsOnlyReads() {
        node.replies = request -> LOST;
        Client impatient = client.withTimeout(Duration.ofMillis(200));
        KvonceException error = failsWith("UNAVAILABLE", Outcome.NOT_APPLIED, () -> impatient.txn(READING));
        assertNull(error.idempotencyKey());

        node.replies = request -> APPLIED;
        Client retry = client.withIdempotencyKey(error.idempotencyKey());
        assertTrue(retry.txn(READING).succeeded());
        assertThrows(NullPointerException.class, () -> retry.put("k", "v"));
        assertThrows(NullPointerException.class, () -> retry.txn(Txn.of(Op.delete("k"))));
        assertTrue(node.requests.stream().allMatch(request -> request.target().equals("/v1/txn")));
    }
}
