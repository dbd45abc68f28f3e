package io.kvonce;

import java.net.http.HttpResponse;
import java.util.function.Function;

/**
 * A change to the keys, without the idempotency key or sequence number that deduplicates it.
 *
 * @param parse throws IllegalArgumentException for a response that is not from a node
 * @param conditional whether the cluster can apply it without making the change that the caller
 *     wanted, so that only its response shows whether it succeeded
 */
record Write<T>(
        String method, String target, byte[] body, Function<HttpResponse<byte[]>, T> parse, boolean conditional) {
    Request<T> request(Request.Kind kind) {
        return new Request<>(kind, method, target, body, parse);
    }

    /** Makes the outcome unknown if the write was applied, but only its lost response could tell how. */
    KvonceException qualify(KvonceException error) {
        if (conditional && error.outcome() == Outcome.APPLIED) {
            return error.restate(Outcome.UNKNOWN, "the write ran, but whether its condition held is unknown: ");
        }
        return error;
    }
}
