package io.kvonce;

import static io.kvonce.ScriptedNode.APPLIED;
import static io.kvonce.ScriptedNode.DENIED;
import static io.kvonce.ScriptedNode.LOST;
import static io.kvonce.ScriptedNode.decision;
import static io.kvonce.ScriptedNode.problem;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.kvonce.ScriptedNode.Received;
import java.util.List;
import java.util.Optional;
import org.junit.jupiter.api.Test;

/** Covers the default writes that use a generated key, because the registry cannot take them. */
class FallbackTest extends WithScriptedNode {
    private static final String CLIENTS_FULL = problem(507, "CLIENTS_FULL", "refused");
    private static final String ANSWERS_FULL = problem(507, "ANSWERS_FULL", "refused");

    @Test
    void rejectedRegistrationLeadsToAKey() {
        String secretUsed = problem(409, "VERIFIER_USED", "refused");
        for (String reply : List.of(CLIENTS_FULL, secretUsed, "403 <html>", "404 <html>")) {
            node.registrations = request -> reply;
            assertEquals(5, node.builder().token(Bytes.hexToken()).build().increment("n", 1), reply);
            assertEquals("/v1/incr/n?by=1", node.last().target());
            assertOrdinaryKey(node.last().key());
            assertNull(node.last().secret());
        }
    }

    @Test
    void registryIsAskedAgainOnlyAfterASecondAndWithANewSecret() throws Exception {
        Lifetime.Moment start = Lifetime.Moment.now();
        node.registrations = request -> CLIENTS_FULL;
        client.put("k", "v");
        node.registrations = node::register;
        Checks.eventually(() -> client.put("k", "v") == 7 && node.last().isNumbered());
        assertTrue(start.age() >= 1000);
        assertEquals(2, node.matching("/register").stream().map(Received::secret).distinct().count());
    }

    @Test
    void writeThatTheLogRulesOutUsesItsSaltAsTheKey() {
        for (String reply : List.of(decision(410, "CLIENT_EXPIRED", "not_applied"),
                decision(409, "CANCELLED", "not_applied"))) {
            node.requests.clear();
            node.replyToNumbered(LOST, reply);
            assertEquals(5, client.increment("n", 1), reply);
            assertEquals(node.matching("&sequence=").get(0).get("salt"), node.last().key());
        }
    }

    @Test
    void oversizedResponseDoesNotLeadToAKey() {
        node.replyToNumbered(decision(413, "ANSWER_TOO_LARGE", "not_applied"));
        failsWith("ANSWER_TOO_LARGE", Outcome.NOT_APPLIED, () -> client.increment("n", 1));
        assertEquals(List.of(), node.keyed());
    }

    @Test
    void endedRegistrationIsReplacedAfterTheFallback() {
        for (String reply : List.of(decision(410, "CLIENT_EXPIRED", "not_applied"),
                decision(410, "WRONG_CLUSTER", "unknown"), problem(503, "WRONG_CLUSTER", "refused"),
                problem(403, "WRONG_SECRET", "refused"))) {
            node.requests.clear();
            node.replyToNumbered(reply, APPLIED);
            client.put("k", "v");
            assertEquals(1, node.keyed().size(), reply);
            client.put("k", "v");
            assertNotEquals(node.matching("&sequence=").get(0).get("client_id"), node.last().get("client_id"));
        }
    }

    @Test
    void fullResponseQuotaCancelsTheNumber() {
        node.replyToNumbered(ANSWERS_FULL, LOST, decision(409, "CANCELLED", "not_applied"), APPLIED);
        assertEquals(5, client.increment("n", 1));
        assertFalse(node.matching("&sequence=").get(0).has("&cancel"));
        assertEquals(2, node.matching("&cancel").size());
        assertEquals(1, node.keyed().size());
        client.put("k", "v");
        assertEquals("1.2.2", node.last().numbers());
    }

    @Test
    void cancellationReturnsTheResultOfAnEarlierAttempt() {
        node.replyToNumbered(LOST, ANSWERS_FULL, APPLIED);
        assertEquals(5, client.increment("n", 1));
        assertTrue(node.last().has("&cancel"));
        assertEquals(List.of(), node.keyed());
    }

    @Test
    void errorOfTheFallbackHasItsKey() {
        node.registrations = request -> CLIENTS_FULL;
        node.replies = request -> DENIED;
        KvonceException error = failsWith("PERMISSION_DENIED", Outcome.REFUSED, () -> client.put("k", "v"));
        assertEquals(node.last().key(), error.idempotencyKey());
    }

    @Test
    void fallbackIsNotSentWithoutTimeForAResponse() {
        List<String> urls = List.of(node.url());
        Scope scope = Scope.of(urls, Token.of(Bytes.hexToken()), null);
        SharedRegistrations.current(scope).reject("the registry is full");
        Client late = new Client(new Cluster(urls, null, null, scope), 0, null);
        assertOrdinaryKey(failsWith("UNAVAILABLE", Outcome.NOT_APPLIED, () -> late.put("k", "v")).idempotencyKey());
        assertEquals(List.of(), node.requests);
    }

    @Test
    void warningCountsTheWritesOfAMinute() {
        String text = " writes used an idempotency key, because the client registry could not take them: ";
        FallbackWarning warning = new FallbackWarning();
        assertEquals(Optional.of(1 + text + "first"), warning.count("first", 0));
        assertEquals(Optional.empty(), warning.count("second", 59_999));
        assertEquals(Optional.of(2 + text + "third"), warning.count("third", 60_000));
    }
}
