package io.kvonce;

import java.net.http.HttpResponse;
import java.util.function.LongSupplier;

/** One call that sends or cancels a write with a sequence number. */
final class SequencedCall<T> {
    private final Write<T> write;
    private final String salt;
    private final LongSupplier sequence;
    private final LongSupplier firstOutstanding;
    private final Request<T> request;
    private final History<T> history;
    private int responseBytes;

    /** Both numbers are read for each attempt, after the call has left the client's queue. */
    SequencedCall(
            Identity identity, Write<T> write, String salt, LongSupplier sequence, LongSupplier firstOutstanding) {
        this.write = write;
        this.salt = salt;
        this.sequence = sequence;
        this.firstOutstanding = firstOutstanding;
        String separator = write.target().contains("?") ? "&" : "?";
        String target = write.target() + separator + identity.query();
        request = new Request<>(Request.Kind.SEQUENCED, write.method(), target, write.body(), this::read);
        request.headers.put(Identity.SECRET_HEADER, identity.secret());
        request.unsentOutcome = Outcome.REFUSED;
        history = new History<>(request);
    }

    /** Declares that no other call has used the number, so the write is not applied if it is never sent. */
    void markAsFirst() {
        request.unsentOutcome = Outcome.NOT_APPLIED;
    }

    /** Sends the write. It waits for space for the response, and for a node of the registration's cluster. */
    T send(Cluster cluster, long timeoutMillis) {
        request.stamp = () -> parameters(false);
        return request.call(cluster, timeoutMillis, history);
    }

    /**
     * Like {@link #send}, for a registration that nothing maintains. Waiting could not help it, so
     * the write is cancelled if there is no space for its response, and fails in another cluster.
     */
    T sendWithoutWaiting(Cluster cluster, long timeoutMillis) {
        request.endsInAnotherCluster = true;
        request.stamp = () -> parameters(history.fullResponseQuota != null);
        return request.call(cluster, timeoutMillis, history);
    }

    /** Returns the write's result if it has run. Otherwise it makes sure that it never does. */
    T cancel(Cluster cluster, long timeoutMillis) {
        request.stamp = () -> parameters(true);
        return request.call(cluster, timeoutMillis, history);
    }

    /** Returns why the call failed. Its own cancellation is only the result of a full quota. */
    KvonceException causeOf(KvonceException error) {
        KvonceException fullQuota = history.fullResponseQuota;
        return error.is("CANCELLED") && fullQuota != null ? fullQuota : error;
    }

    /** Returns whether an attempt without a definite response may have reached the cluster. */
    boolean hasUnansweredAttempt() {
        return history.maybeApplied;
    }

    /** Returns whether the call's error was decided by the cluster's log. */
    boolean wasRejectedByLog() {
        return history.rejectedByLog;
    }

    /** Returns the size of the successful response's body. */
    int responseBytes() {
        return responseBytes;
    }

    private String parameters(boolean cancel) {
        long number = sequence.getAsLong();
        long first = Math.min(firstOutstanding.getAsLong(), number); // No request may acknowledge itself.
        return "&sequence=" + number + "&salt=" + salt + (cancel ? "&cancel" : "") + "&first_outstanding=" + first;
    }

    private T read(HttpResponse<byte[]> response) {
        if (!History.isFromLog(response)) {
            throw new IllegalArgumentException("the response is not from the log");
        }
        responseBytes = response.body().length;
        return write.parse().apply(response);
    }
}
