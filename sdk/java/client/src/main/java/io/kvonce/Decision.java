package io.kvonce;

import java.net.http.HttpResponse;
import java.util.List;
import org.jspecify.annotations.Nullable;

/** A cluster's response to an inbox call. The numbers are 0 unless it is a grant. */
record Decision(String status, long fence, long attempts, long failures, long leaseMillis, boolean maybeSent,
        byte[] result, boolean resolved, Txn.@Nullable Result txn) {
    static Decision read(HttpResponse<byte[]> response) {
        return of(Json.parse(response.body()));
    }

    static Decision of(Json json) {
        String status = json.string("status");
        if (status.equals("granted")) {
            return new Decision(status, json.number("fence"), json.number("attempts"),
                    json.has("failures") ? json.number("failures") : 0, json.number("lease_ms"),
                    json.flag("maybe_sent"), Bytes.EMPTY, false, null);
        }
        Txn.Result txn = json.has("txn") ? Txn.Result.read(json.object("txn")) : null;
        return new Decision(status, 0, 0, 0, 0, false, json.bytes("result"), json.flag("resolved"), txn);
    }

    boolean isGranted() {
        return status.equals("granted");
    }

    boolean isCompleted() {
        return List.of("processed", "duplicate", "duplicate_result_gone").contains(status);
    }

    Decision requireCompleted() {
        if (!isCompleted()) {
            String text = "the cluster responded with the unknown message status " + status + "; upgrade this client";
            throw KvonceException.unknown("UNKNOWN_STATUS", text, null).withStatus(200);
        }
        return this;
    }

    /** Returns the receipt for "process". */
    Receipt<Void> receipt() {
        boolean applied = requireCompleted().status.equals("processed");
        return new Receipt<>(applied ? Receipt.Status.APPLIED : Receipt.Status.DUPLICATE, null, txn);
    }

    /** Returns the receipt for a message that was already complete. */
    <T> Receipt<T> replay(Serializer<T> serializer) {
        if (resolved) {
            return new Receipt<>(Receipt.Status.DUPLICATE, Results.decodeVerdict(serializer, result), txn);
        }
        if (result.length == 0 && serializer != Results.NONE) {
            throw status.equals("duplicate_result_gone")
                    ? Results.unavailable("ANSWER_GONE", "its result has expired", null)
                    : Results.unavailable("RESULT_NOT_STORED", "its result was not stored", null);
        }
        return new Receipt<>(Receipt.Status.DUPLICATE, Results.decode(serializer, result, true), txn);
    }
}
