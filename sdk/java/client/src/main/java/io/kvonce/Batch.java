package io.kvonce;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/** One call of {@link Client#processBatch}. */
final class Batch {
    private static final int MAX_MESSAGES = 1000;
    // A node that rejects a request unread discards at most 256 KiB of it. Beyond that it closes the
    // connection, and the rejection could look like an outage.
    private static final int MAX_BYTES = 250 << 10;

    private final Cluster cluster;
    private final long timeoutMillis;
    private final String consumer;
    private final String target;
    private final List<BatchItem> items;
    private final BatchResult[] results;
    /** The entities with a message to retry. Applying a later one would make that message stale. */
    private final Set<ByteBuffer> blocked = new HashSet<>();
    private final List<Call> queued = new ArrayList<>();
    private int queuedBytes;
    /** An error that every further request would repeat. */
    private @Nullable KvonceException haltedBy;

    private record Call(int index, Delivery delivery, Json fields) {}

    Batch(Cluster cluster, long timeoutMillis, String consumer, List<BatchItem> items) {
        cluster.checkOpen();
        this.cluster = cluster;
        this.timeoutMillis = timeoutMillis;
        this.consumer = consumer;
        this.target = "/v1/inbox/process-batch/"
                + Bytes.escape(Bytes.key("consumer", Bytes.utf8("consumer", consumer)));
        this.items = List.copyOf(items);
        this.results = new BatchResult[this.items.size()];
    }

    List<BatchResult> run() {
        for (int i = 0; i < results.length; i++) {
            try {
                enqueue(i, items.get(i));
            } catch (KvonceException e) {
                flush(); // An invalid message must block only the messages after it.
                settle(i, failed(e));
            }
        }
        flush();
        return List.of(results);
    }

    private void enqueue(int index, BatchItem item) {
        Delivery delivery = new Delivery(cluster, timeoutMillis, consumer, item.message(), OnceOptions.defaults());
        Json fields = delivery.processFields(item.txn()).putBytes("key", item.message().key);
        int bytes = Json.write(fields).length;
        if (queued.size() == MAX_MESSAGES || queuedBytes + bytes > MAX_BYTES) {
            flush();
        }
        queued.add(new Call(index, delivery, fields));
        queuedBytes += bytes;
    }

    private void flush() {
        send(queued, false);
        queued.clear();
        queuedBytes = 0;
    }

    /** Sends the calls together, and then resends those that the cluster did not run. */
    private void send(List<Call> candidates, boolean maybeApplied) {
        List<Call> calls = candidates.stream().filter(call -> !isBlocked(call)).toList();
        Request<List<BatchResult>> request = requestFor(calls);
        History<List<BatchResult>> history = new History<>(request);
        history.maybeApplied = maybeApplied;
        candidates.stream().filter(this::isBlocked).forEach(call -> settle(call.index, qualify(notRun(), history)));
        List<BatchResult> batched = sendTogether(calls.size(), request, history);
        // If the response was full, the rest goes in two smaller batches. If nothing ran, all go singly.
        int lastRun = batched.stream().map(Batch::ran).toList().lastIndexOf(true);
        int end = lastRun < 0 ? calls.size() : lastRun + 1;
        for (int i = 0; i < end; i++) {
            BatchResult result = batched.isEmpty() || !ran(batched.get(i)) ? sendSingly(calls.get(i)) : batched.get(i);
            settle(calls.get(i).index, qualify(result, history));
        }
        if (end < calls.size()) {
            int middle = (end + calls.size()) / 2;
            send(calls.subList(end, middle), history.maybeApplied);
            send(calls.subList(middle, calls.size()), history.maybeApplied);
        }
    }

    private Request<List<BatchResult>> requestFor(List<Call> calls) {
        byte[] body = Json.write(Json.of("messages", calls.stream().map(Call::fields).toList()));
        Request<List<BatchResult>> request = new Request<>(
                Request.Kind.PROCESS, "POST", target, body, reply -> read(Json.parse(reply.body()), calls.size()));
        request.unsentOutcome = Outcome.REFUSED;
        return request;
    }

    /** Returns no results if the calls are to be sent singly. */
    private List<BatchResult> sendTogether(
            int count, Request<List<BatchResult>> request, History<List<BatchResult>> history) {
        try {
            return count > 1 && haltedBy == null ? request.call(cluster, timeoutMillis, history) : List.of();
        } catch (KvonceException e) {
            history.maybeApplied |= e.outcome() == Outcome.UNKNOWN;
            BatchResult result = noteFailure(e, history);
            return haltedBy == null ? List.of() : Collections.nCopies(count, result);
        }
    }

    private BatchResult sendSingly(Call call) {
        if (isBlocked(call)) {
            return notRun();
        } else if (haltedBy != null) {
            return refused("NOT_SENT", "not sent after an earlier failure: " + haltedBy.detail(), haltedBy);
        }
        Request<Decision> request = call.delivery.processRequest(items.get(call.index).txn());
        History<Decision> history = new History<>(request);
        try {
            return new BatchResult(request.call(cluster, timeoutMillis, history).receipt(), null);
        } catch (KvonceException e) {
            return noteFailure(e, history);
        }
    }

    private BatchResult noteFailure(KvonceException error, History<?> history) {
        // The status 413 can come from a proxy, which would pass a smaller request.
        if (!(history.rejected || error.status == 413) || error.is("UNAUTHENTICATED")) {
            haltedBy = error;
        }
        return failed(error);
    }

    private void settle(int index, BatchResult result) {
        results[index] = result;
        if (result.action() == Action.RETRY && entity(index).hasRemaining()) {
            blocked.add(entity(index));
        }
    }

    private boolean isBlocked(Call call) {
        return blocked.contains(entity(call.index));
    }

    private ByteBuffer entity(int index) {
        return ByteBuffer.wrap(items.get(index).message().entity);
    }

    private static BatchResult qualify(BatchResult result, History<?> history) {
        KvonceException error = result.error();
        return error == null || error.outcome() == Outcome.UNKNOWN ? result : failed(history.qualify(error));
    }

    private static List<BatchResult> read(Json response, int count) {
        List<BatchResult> batched = response.objects("results").map(Batch::readResult).toList();
        if (batched.size() != count) {
            throw new IllegalArgumentException("expected one result for each message");
        }
        return batched;
    }

    private static BatchResult readResult(Json json) {
        if (json.has("error")) {
            Json problem = json.object("error");
            return failed(History.readProblem(problem).withStatus((int) problem.number("status")));
        }
        try {
            return new BatchResult(Decision.of(json).receipt(), null);
        } catch (KvonceException e) {
            return failed(e);
        }
    }

    private static boolean ran(BatchResult result) {
        return result.error() == null || !result.error().is("NOT_RUN");
    }

    private static BatchResult notRun() {
        return refused("NOT_RUN", "an earlier message of the same entity must be retried first", null);
    }

    private static BatchResult refused(String code, String text, @Nullable Throwable cause) {
        return failed(new KvonceException(code, Outcome.REFUSED, Action.RETRY, text, cause));
    }

    private static BatchResult failed(KvonceException error) {
        return error.is("STALE") ? new BatchResult(new Receipt<>(Receipt.Status.STALE, null), null)
                : new BatchResult(null, error);
    }
}
