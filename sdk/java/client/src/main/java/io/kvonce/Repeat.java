package io.kvonce;

import java.util.Optional;

/**
 * Sends a write again with the sequence number in its ticket. It never falls back to an idempotency
 * key: a write that the cluster has declined would then get a second chance.
 */
final class Repeat {
    private Repeat() {}

    static <T> T send(Cluster cluster, Write<T> write, String key, long timeoutMillis) {
        try {
            return send(cluster, write, Ticket.parse(key), timeoutMillis);
        } catch (KvonceException e) {
            throw explain(e, write).withIdempotencyKey(key);
        }
    }

    private static <T> T send(Cluster cluster, Write<T> write, Ticket ticket, long timeoutMillis) {
        Optional<Outcome> outcome = ticket.recordedOutcome();
        if (outcome.isPresent()) {
            String text = "the write has finished, but its response is no longer stored";
            throw new KvonceException("ANSWER_GONE", outcome.get(), Action.RETRY, text, null);
        }
        SequencedCall<T> call = new SequencedCall<>(
                ticket.identity(), write, ticket.salt(), ticket::sequence, ticket::firstOutstanding);
        return call.sendWithoutWaiting(cluster, timeoutMillis);
    }

    private static KvonceException explain(KvonceException error, Write<?> write) {
        if (error.is("SEQUENCE_REUSED")) {
            return error.restate(Outcome.UNKNOWN, "the arguments differ from those of the first call: ");
        }
        if (error.is("WRONG_SECRET")) {
            String text = "the write may have been applied, and only its own user can repeat it: ";
            return error.restate(Outcome.UNKNOWN, text);
        }
        if (error.is("WRONG_CLUSTER", "UNKNOWN_CLIENT", "STALE_SEQUENCE")) {
            return error.restate(Outcome.UNKNOWN, "the write may have been applied, and no repeat can tell more: ");
        }
        return write.qualify(error);
    }
}
