package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.util.HexFormat;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import org.jspecify.annotations.Nullable;

/** One delivery of a message to a cluster: "process", or the acquisition of a grant for "once". */
final class Delivery {
    // A larger body could exceed the request size limit, and no dead letter would store all of it.
    private static final int MAX_SENT_BODY_BYTES = 1 << 20;

    final Cluster cluster;
    final long timeoutMillis;
    final Message message;
    final OnceOptions options;
    final byte[] consumer;
    private final String path;

    /** The response to "begin", with the grant unless the message is complete. */
    private record Begun(Decision decision, @Nullable Grant grant) {}

    Delivery(Cluster cluster, long timeoutMillis, String consumer, Message message, OnceOptions options) {
        cluster.checkOpen();
        this.cluster = cluster;
        this.timeoutMillis = timeoutMillis;
        this.message = message;
        this.options = options;
        this.consumer = Bytes.key("consumer", Bytes.utf8("consumer", consumer));
        this.path = "/" + Bytes.escape(this.consumer) + "/" + Bytes.escape(Bytes.key("key", message.key));
    }

    Receipt<Void> process(Txn txn) {
        try {
            return processRequest(txn).call(cluster, timeoutMillis).receipt();
        } catch (KvonceException e) {
            return staleOrThrow(e);
        }
    }

    Request<Decision> processRequest(Txn txn) {
        Request<Decision> request = request("process", processFields(txn));
        request.unsentOutcome = Outcome.REFUSED; // Another delivery may have been applied.
        return request;
    }

    Json processFields(Txn txn) {
        return contentFields().putAll(txn.messageFields());
    }

    <T, E extends Throwable> Receipt<T> once(Serializer<T> serializer, Client.ResultHandler<T, E> handler) throws E {
        Objects.requireNonNull(serializer, "serializer"); // Failing later would settle the message.
        Objects.requireNonNull(handler, "handler");
        requireNoTransaction();
        Begun begun;
        try {
            begun = acquire();
        } catch (KvonceException e) {
            return staleOrThrow(e);
        }
        return begun.grant == null ? begun.decision.replay(serializer) : begun.grant.run(serializer, handler);
    }

    private void requireNoTransaction() {
        if (options.mayWrite && SpringTransactions.canUndoWrites()) {
            throw KvonceException.invalid("once() for consumer " + Bytes.label(new String(consumer, UTF_8))
                    + " cannot run inside its caller's Spring transaction, because a rollback would not undo the "
                    + "cluster's record; use the SQL inbox (SqlInbox), or begin the transaction inside the handler. "
                    + "If the handler only calls another system, pass OnceOptions.withoutDatabaseWrites()");
        }
    }

    private static <T> Receipt<T> staleOrThrow(KvonceException error) {
        if (!error.is("STALE")) {
            throw error;
        }
        return new Receipt<>(Receipt.Status.STALE, null);
    }

    /** Waits while another worker holds the lease. */
    private Begun acquire() {
        long deadline = Durations.now() + (options.waitMillis < 0 ? timeoutMillis : options.waitMillis);
        for (int polls = 0; ; polls++) {
            try {
                return beginWithLiveLease();
            } catch (KvonceException e) {
                if (!e.is("IN_PROGRESS") || e.stopped || Durations.now() >= deadline) {
                    throw e;
                }
            }
            Durations.sleep(Math.min(Durations.backoff(25, polls, 500), deadline - Durations.now()));
        }
    }

    /** A first grant that is lost to a delay is always replaced, because the next lease may be longer. */
    private Begun beginWithLiveLease() {
        long deadline = Durations.now() + timeoutMillis;
        for (int lostGrants = 0; lostGrants < 2 || Durations.now() < deadline; lostGrants++) {
            Begun begun = LeaseLength.request(cluster, options, this::begin);
            if (begun.grant == null || begun.grant.prepare()) {
                return begun;
            }
        }
        throw KvonceException.notApplied("LEASE_OVER", "the lease expired before it arrived; use a longer one", null);
    }

    private Begun begin(long leaseMillis) {
        Json fields = contentFields().put("owner", UUID.randomUUID().toString()).put("lease_ms", leaseMillis);
        if (!options.rerunnable) {
            fields.put("external", true).put("span_ms", options.windowMillis);
        }
        Request<Decision> request = request("begin", fields);
        if (leaseMillis > 0) { // If a response is lost, the retry must arrive within the lease.
            request.patienceMillis = Math.max(leaseMillis / 3, 250);
        }
        Decision decision = decide(request);
        if (!decision.isGranted()) {
            return new Begun(decision.requireCompleted(), null);
        }
        return new Begun(decision, new Grant(this, decision, request.sentAt));
    }

    private Decision decide(Request<Decision> request) {
        try {
            return request.call(cluster, timeoutMillis);
        } catch (KvonceException e) {
            if (e.is("UNCERTAIN")) {
                String text = e.detail() + "; check the side effect, then run kvclient inbox resolve";
                throw new KvonceException(e.code(), e.outcome(), e.action(), text, null).withStatus(e.status);
            } else if (e.outcome() != Outcome.UNKNOWN || e.status == 409) {
                throw e;
            }
            new Orphan(this, request).giveBack();
            String text = "the handler did not run, because its lease was not confirmed: " + e.detail();
            KvonceException unconfirmed = KvonceException.unknown(e.code(), text, e.getCause());
            unconfirmed.limit = e.limit;
            throw unconfirmed.withStatus(e.status);
        }
    }

    Request<Decision> request(String call, Json fields) {
        Request.Kind kind = call.equals("process") ? Request.Kind.PROCESS : Request.Kind.INBOX;
        return new Request<>(kind, "POST", "/v1/inbox/" + call + path, Json.write(fields), Decision::read);
    }

    Decision call(String call, long fence, Json fields, long timeout) {
        return grantRequest(call, fence, fields).call(cluster, timeout);
    }

    /** Returns a request about a grant, which an interrupt does not end. */
    Request<Decision> grantRequest(String call, long fence, Json fields) {
        Request<Decision> request = request(call, Json.of("fence", fence).putAll(fields));
        request.shielded = true;
        request.urgent = true;
        return request;
    }

    Json bodyField() {
        return message.body.length > MAX_SENT_BODY_BYTES ? new Json() : new Json().putBytes("body", message.body);
    }

    private Json contentFields() {
        Json fields = bodyField().put("fingerprint", HexFormat.of().formatHex(message.fingerprint()));
        if (message.entity.length > 0) {
            fields.putBytes("entity", message.entity).put("sequence", message.sequence);
        }
        return message.correlationId.isEmpty() ? fields : fields.put("correlation_id", message.correlationId);
    }

    /** Derives the key as the cluster does, which omits it for a rerunnable handler. */
    static String downstreamKey(byte[] consumer, byte[] key) {
        ByteArrayOutputStream name = new ByteArrayOutputStream();
        name.writeBytes("kvonce downstream 1\0\0".getBytes(UTF_8));
        for (byte[] part : List.of(consumer, key)) {
            int length = part.length;
            for (; length >= 0x80; length >>= 7) {
                name.write(length & 0x7F | 0x80);
            }
            name.write(length);
            name.writeBytes(part);
        }
        return "kvonce-" + HexFormat.of().formatHex(Bytes.sha256(name.toByteArray()), 0, 16);
    }
}
