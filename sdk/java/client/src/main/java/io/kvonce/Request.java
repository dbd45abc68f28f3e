package io.kvonce;

import java.net.http.HttpResponse;
import java.util.HashMap;
import java.util.Map;
import java.util.function.Function;
import java.util.function.Supplier;

/** A request that is safe to repeat. */
final class Request<T> {
    /** A node's limit on the request line and the headers. */
    private static final int MAX_TARGET_BYTES = 256 << 10;
    /** The highest value of the setting max_request_bytes. */
    private static final int MAX_BODY_BYTES = 6 << 20;

    /** Determines which errors hold for earlier attempts too. */
    enum Kind { READ, WRITE, SEQUENCED, INBOX, PROCESS }

    final Kind kind;
    final String method;
    final String target;
    final byte[] body;
    final Map<String, String> headers = new HashMap<>();
    /** Throws IllegalArgumentException for a response that is not from a node. */
    final Function<HttpResponse<byte[]>, T> parse;

    Outcome unsentOutcome = Outcome.NOT_APPLIED;
    /** If set, an interrupt does not end the call, because it records work that was done. */
    boolean shielded;
    /** If set, the call does not wait behind ordinary calls, because it renews or ends a lease. */
    boolean urgent;
    /** If set, the call waits in the cluster's queue, although its outcome is that of a read. */
    boolean commits;
    /** If set, WRONG_CLUSTER ends the call, although another node might belong to the right cluster. */
    boolean endsInAnotherCluster;
    /** A tighter bound on how long to wait before trying the next node. */
    long patienceMillis = Long.MAX_VALUE;
    /** Returns text to append to the target of the next attempt. It may throw to end the call. */
    Supplier<String> stamp = () -> "";
    /** When the latest call left the client's queue. */
    long sentAt;

    Request(Kind kind, String method, String target, byte[] body, Function<HttpResponse<byte[]>, T> parse) {
        this.kind = kind;
        this.method = method;
        this.target = target;
        this.body = body;
        this.parse = parse;
    }

    /** Sends the request until it has a definite response, or the timeout expires. */
    T call(Cluster cluster, long timeoutMillis) {
        return call(cluster, timeoutMillis, new History<>(this));
    }

    T call(Cluster cluster, long timeoutMillis, History<T> history) {
        checkSize();
        return new Call<>(cluster, this, history, timeoutMillis).run();
    }

    void checkSize() {
        checkSize("URL", target.length(), MAX_TARGET_BYTES);
        checkSize("body", body.length, MAX_BODY_BYTES);
    }

    boolean isWrite() {
        return kind != Kind.READ || commits;
    }

    /**
     * A node would close the connection while such a request is being sent, which looks like an
     * outage. The error is that for a smaller excess, so that callers treat both alike.
     */
    private void checkSize(String part, int bytes, int limit) {
        if (bytes > limit) {
            String text = "the request's " + part + " has " + bytes + " bytes; no cluster accepts more than " + limit;
            throw new KvonceException("REQUEST_TOO_LARGE", unsentOutcome, Action.RETRY, text, null).withStatus(413);
        }
    }
}
