package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

/** Sends a write with an idempotency key, which the cluster's inbox retains. */
final class KeyedWrite {
    private KeyedWrite() {}

    /** An earlier call may have used the caller's key, so this call can speak only for itself. */
    static <T> T withCallersKey(Cluster cluster, Write<T> write, String key, long timeoutMillis) {
        return send(cluster, write, key, Outcome.REFUSED, timeoutMillis);
    }

    static <T> T withGeneratedKey(Cluster cluster, Write<T> write, String key, long timeoutMillis) {
        return send(cluster, write, key, Outcome.NOT_APPLIED, timeoutMillis);
    }

    private static <T> T send(Cluster cluster, Write<T> write, String key, Outcome unsent, long timeoutMillis) {
        Request<T> request = write.request(Request.Kind.WRITE);
        // For printable ASCII, a JSON string is also an RFC 8941 string.
        request.headers.put("Idempotency-Key", new String(Json.write(key), UTF_8));
        request.unsentOutcome = unsent;
        try {
            return request.call(cluster, timeoutMillis);
        } catch (KvonceException e) {
            throw e.withIdempotencyKey(key);
        }
    }
}
