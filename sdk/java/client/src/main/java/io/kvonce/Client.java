package io.kvonce;

import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Function;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * A client of a kvonce cluster. It retries every call across the nodes, and applies every write at
 * most once. Create one and share it between threads.
 *
 * <p>A write needs no session and no key. The clients of a process that have the same endpoints and
 * credentials share a registration in the cluster, and number their writes. If a write's outcome is
 * {@code UNKNOWN} or {@code REFUSED}, repeat it through {@link #withIdempotencyKey}.
 *
 * <p>A failed call throws {@link KvonceException}. So does an interrupted one, which leaves the
 * thread interrupted. The forms that take bytes have all the options.
 */
public final class Client implements AutoCloseable {
    // Most reverse listings want only the last few keys, so their pages start small and grow.
    private static final int REVERSE_GROWTH = 10;
    /** Stands for the null that a view got as its key. No caller's key is empty. */
    private static final String MISSING_KEY = "";

    private final Cluster cluster;
    private final long timeoutMillis;
    private final @Nullable String idempotencyKey;

    /** Performs a message's side effect. */
    @FunctionalInterface
    public interface Handler<E extends Throwable> {
        /** Must finish its work before it returns. */
        void handle(Attempt attempt) throws E;
    }

    /** A {@link Handler} with a result, which is stored for duplicates. */
    @FunctionalInterface
    public interface ResultHandler<T, E extends Throwable> {
        /** Must finish its work before it returns. */
        @Nullable T handle(Attempt attempt) throws E;
    }

    private record Page(List<Entry> entries, boolean more) {
        String lastKey() {
            return Bytes.escape(entries.get(entries.size() - 1).key());
        }
    }

    Client(Cluster cluster, long timeoutMillis, @Nullable String idempotencyKey) {
        this.cluster = cluster;
        this.timeoutMillis = timeoutMillis;
        this.idempotencyKey = idempotencyKey;
    }

    /** Starts the configuration of a client. */
    public static ClientBuilder builder() {
        return new ClientBuilder();
    }

    /** Returns a view of this client with another timeout. Closing either closes both. */
    public Client withTimeout(Duration timeout) {
        return new Client(cluster, Durations.millis("timeout", timeout), idempotencyKey);
    }

    /**
     * Returns a view for <b>one write</b>, which is applied at most once however often it is repeated
     * with this key. Pass the key of a failed write, or one that you can derive again after a restart.
     *
     * <p>The key of a failed write works in any process, with the same arguments. A late repeat can
     * fail with the outcome {@code APPLIED} or {@code UNKNOWN}. A transaction that only reads fails
     * without a key, so the view for null can repeat it, but cannot write.
     */
    public Client withIdempotencyKey(@Nullable String key) {
        if (key == null) {
            return new Client(cluster, timeoutMillis, MISSING_KEY);
        }
        if (!Ticket.resembles(key) && !key.matches("[ -~]{1,255}")) {
            throw KvonceException.invalid("an idempotency key must have 1 to 255 printable ASCII characters");
        }
        return new Client(cluster, timeoutMillis, key);
    }

    /** Returns a new session, for ephemeral keys. It has this client's timeout. */
    public Session session() {
        return session(null, null);
    }

    /**
     * Like {@link #session()}, with options.
     *
     * @param name a label for operators, which may be empty, or null for {@code program@host:pid}
     * @param ttl how long the session outlasts a crash, or null for the cluster's default
     */
    public Session session(@Nullable String name, @Nullable Duration ttl) {
        cluster.checkOpen();
        if (idempotencyKey != null) {
            throw KvonceException.invalid("a session cannot use an idempotency key; write through the client instead");
        }
        String text = name == null ? DefaultName.get() : name;
        byte[] label = text.isEmpty() ? Bytes.EMPTY : Bytes.sized("name", Bytes.utf8("name", text), 256);
        String expiry = ttl == null ? "" : "&ttl=" + Durations.millis("ttl", ttl) + "ms";
        return new Session(new Registrar(cluster, "name=" + Bytes.escape(label) + expiry), timeoutMillis);
    }

    /** Reads a key. */
    public Optional<Entry> get(String key) {
        return get(Bytes.utf8("key", key));
    }

    /** Reads a binary key. */
    public Optional<Entry> get(byte[] key) {
        Request<Entry> request = newRead(path("kv", key), response -> Entry.read(key.clone(), response));
        request.headers.put("Accept", Entry.VALUE_TYPE);
        return find(request);
    }

    /** Lists the keys with a prefix in order. It fetches pages as needed, so it is not a snapshot. */
    public Stream<Entry> list(String prefix) {
        return list(Bytes.utf8("prefix", prefix), Bytes.EMPTY, false);
    }

    /** Lists the keys with a prefix from a first key, optionally without their values. */
    public Stream<Entry> list(byte[] prefix, byte[] start, boolean keysOnly) {
        String query = "/v1/kv?prefix=" + Bytes.escape(prefix) + "&keys_only=" + (keysOnly ? 1 : 0) + "&start=";
        return pages(query + Bytes.escape(start), page -> query + page.lastKey() + "%00");
    }

    /** Like {@link #list(String)}, but resumes after a key. An empty key precedes all others. */
    public Stream<Entry> listAfter(String prefix, String key) {
        return listAfter(Bytes.utf8("prefix", prefix), Bytes.utf8("key", key), false);
    }

    /** Like {@link #listAfter(String, String)}, optionally without the values. */
    public Stream<Entry> listAfter(byte[] prefix, byte[] key, boolean keysOnly) {
        boolean hasPrefix = Arrays.equals(Arrays.copyOf(key, Math.min(key.length, prefix.length)), prefix);
        if (key.length > 0 && !hasPrefix) {
            throw KvonceException.invalid("the key must be a whole key that starts with the prefix");
        }
        byte[] successor = Arrays.copyOf(key, key.length + 1); // the key and a zero byte
        return list(prefix, successor, keysOnly);
    }

    /** Like {@link #list(String)}, from the last key to the first. */
    public Stream<Entry> listReverse(String prefix) {
        return listReverse(Bytes.utf8("prefix", prefix), Bytes.EMPTY, Bytes.EMPTY, false);
    }

    /** Lists the keys with a prefix in [start, end), in reverse. An empty end is no limit. */
    public Stream<Entry> listReverse(byte[] prefix, byte[] start, byte[] end, boolean keysOnly) {
        String query = "/v1/kv?reverse=1&prefix=" + Bytes.escape(prefix) + "&keys_only=" + (keysOnly ? 1 : 0)
                + "&start=" + Bytes.escape(start) + "&end=";
        return pages(query + Bytes.escape(end) + "&limit=" + REVERSE_GROWTH,
                page -> query + page.lastKey() + "&limit=" + REVERSE_GROWTH * page.entries.size());
    }

    private Stream<Entry> pages(String first, Function<Page, String> next) {
        return Stream.iterate(page(first), Objects::nonNull, page -> page.more ? page(next.apply(page)) : null)
                .flatMap(page -> page.entries.stream());
    }

    private Page page(String target) {
        return read(target, response -> {
            Json json = Json.parse(response.body());
            Page page = new Page(json.objects("keys").map(Entry::read).toList(), json.has("next"));
            if (page.more && page.entries.isEmpty()) {
                throw new IllegalArgumentException("an empty page has a successor");
            }
            return page;
        });
    }

    /** Sets a key that never expires, and returns the revision. */
    public long put(String key, String value) {
        return put(Bytes.utf8("key", key), Bytes.utf8("value", value), null);
    }

    /** Sets a key, which expires if it has a TTL, and returns the revision. */
    public long put(byte[] key, byte[] value, @Nullable Duration ttl) {
        String query = ttl == null ? "" : "?ttl=" + Durations.millis("ttl", ttl) + "ms";
        return write("PUT", path("kv", key) + query, value.clone(), Client::revision);
    }

    /** Applies {@link Op#putKeepTtl(String, String)}, and returns the revision. */
    public long putKeepTtl(String key, String value) {
        return txn(Txn.of(Op.putKeepTtl(key, value))).revision();
    }

    /** Like {@link #putKeepTtl(String, String)}, for a binary key. */
    public long putKeepTtl(byte[] key, byte[] value) {
        return txn(Txn.of(Op.putKeepTtl(key, value))).revision();
    }

    /**
     * Makes a key expire after the TTL from now, or throws {@code NOT_FOUND} if it is missing or
     * has expired. Nothing else changes, and no watcher gets an event. Ephemeral and lock keys are
     * rejected.
     */
    public void refresh(String key, Duration ttl) {
        refresh(Bytes.utf8("key", key), ttl);
    }

    /** Like {@link #refresh(String, Duration)}, for a binary key. */
    public void refresh(byte[] key, Duration ttl) {
        // The transaction is applied even if the key is missing, so it counts as conditional.
        Txn.Result result = write(asWrite(Txn.of(Op.refresh(key, ttl)), true));
        result.results().get(0).checkRefreshed();
    }

    /** Deletes a key if it exists, and returns the revision. */
    public long delete(String key) {
        return delete(Bytes.utf8("key", key));
    }

    /** Deletes a binary key if it exists, and returns the revision. */
    public long delete(byte[] key) {
        return write("DELETE", path("kv", key), Bytes.EMPTY, Client::revision);
    }

    /** Adds to a counter, which starts at 0, and returns the sum. */
    public long increment(String key, long by) {
        return increment(Bytes.utf8("key", key), by, null);
    }

    /** Adds to a counter and returns the sum. A sum below the minimum fails with {@code BELOW_MIN}. */
    public long increment(byte[] key, long by, @Nullable Long min) {
        String target = path("incr", key) + "?by=" + by + (min == null ? "" : "&min=" + min);
        return write("POST", target, Bytes.EMPTY, response -> Json.parse(response.body()).number("value"));
    }

    /** Sets a key if it has the expected value, or is absent for null. Returns whether it did. */
    public boolean compareAndSwap(String key, @Nullable String expected, String value) {
        byte[] old = expected == null ? null : Bytes.utf8("expected", expected);
        return compareAndSwap(Bytes.utf8("key", key), old, Bytes.utf8("value", value), null);
    }

    /** Like {@link #compareAndSwap(String, String, String)}, with an optional TTL. */
    public boolean compareAndSwap(byte[] key, byte @Nullable [] expected, byte[] value, @Nullable Duration ttl) {
        return txn(Txn.expecting(key, expected).then(Op.put(key, value, ttl))).succeeded();
    }

    /**
     * Runs a transaction. A failed condition is not an error, so check {@code succeeded}. Without an
     * idempotency key, one that has nothing but gets is a read, and the cluster stores nothing for it.
     */
    public Txn.Result txn(Txn txn) {
        if (txn.setsEphemeralKeys(true) || txn.setsEphemeralKeys(false)) {
            String key = hasKey() ? idempotencyKey : Bytes.hexToken();
            throw KvonceException.invalid("an ephemeral key needs a session").withIdempotencyKey(key);
        }
        Write<Txn.Result> write = asWrite(txn, txn.hasConditions());
        if (hasKey() || !txn.onlyReads()) {
            return write(write);
        }
        cluster.checkOpen();
        return new DefaultWrite<>(cluster, write, timeoutMillis).read();
    }

    /**
     * Records a message atomically with its transaction. A rejected transaction records nothing.
     * After a lost response, even a first delivery is reported as a duplicate.
     */
    public Receipt<Void> process(String consumer, Message message, Txn txn) {
        return new Delivery(cluster, timeoutMillis, consumer, message, OnceOptions.defaults()).process(txn);
    }

    /**
     * Like {@link #process} for each item in order, but in few requests. The timeout bounds each
     * request. Each message succeeds or fails alone, even after an interrupt, so check every result.
     * A message fails with {@code NOT_RUN} if an earlier one of its entity must be retried.
     */
    public List<BatchResult> processBatch(String consumer, List<BatchItem> items) {
        return new Batch(cluster, timeoutMillis, consumer, items).run();
    }

    /**
     * Runs the handler on this thread unless the message is complete, and renews its lease meanwhile.
     * <b>The handler must not write in its caller's database transaction</b>, which could still fail
     * after the cluster has recorded the message. Use {@link SqlInbox} for that. Inside a Spring
     * transaction that can roll back, the call fails with {@code INVALID_ARGUMENT} unless it has
     * {@link OnceOptions#withoutDatabaseWrites}.
     *
     * @throws E what the handler throws. A {@code KvonceException} of another call becomes the cause
     *     of {@code HANDLER_FAILED}. See also {@link NotSent}, {@link GiveUp} and {@link Declined}.
     */
    public <E extends Throwable> Receipt<Void> once(
            String consumer, Message message, OnceOptions options, Handler<E> handler) throws E {
        return once(consumer, message, options, Results.NONE, attempt -> {
            handler.handle(attempt);
            return null;
        });
    }

    /**
     * Like {@link #once(String, Message, OnceOptions, Handler)}, and stores the result. If that cannot
     * be stored or read, the message is still complete, and the exception's action is {@code ACK}.
     */
    public <T, E extends Throwable> Receipt<T> once(String consumer, Message message, OnceOptions options,
            Serializer<T> serializer, ResultHandler<T, E> handler) throws E {
        return new Delivery(cluster, timeoutMillis, consumer, message, options).once(serializer, handler);
    }

    /**
     * Returns whether a dead letter can be delivered again without the risk of applying it twice: it
     * is within the consumer's retention, or has a record that is not about to expire.
     *
     * @param age how long ago the message's key may first have been used
     */
    public boolean canReplay(String consumer, Message message, Duration age) {
        byte[] name = Bytes.utf8("consumer", consumer);
        long retention = find(path("inbox/consumer", name), reply -> Json.parse(reply.body()).number("retention_ms"))
                .orElseThrow(() -> KvonceException.notApplied("NOT_FOUND",
                        "the retention of consumer " + consumer + " is unknown; declare the consumer first", null));
        String target = path("inbox/message", name) + "/" + Bytes.escape(Bytes.key("key", message.key));
        return age.compareTo(Duration.ofMillis(retention)) < 0 || find(target, reply -> {
            Json json = Json.parse(reply.body());
            String state = json.string("state");
            return state.equals("completed") ? json.number("age_ms") < retention / 2 : !state.equals("unrecorded");
        }).orElse(false);
    }

    /** Rejects new calls, closes the sessions, and waits up to the timeout for delayed outcomes. */
    @Override
    public void close() {
        cluster.close(timeoutMillis);
    }

    private <T> T read(String target, Function<HttpResponse<byte[]>, T> parse) {
        return newRead(target, parse).call(cluster, timeoutMillis);
    }

    private <T> Request<T> newRead(String target, Function<HttpResponse<byte[]>, T> parse) {
        cluster.checkOpen();
        return new Request<>(Request.Kind.READ, "GET", target, Bytes.EMPTY, parse);
    }

    private <T> Optional<T> find(String target, Function<HttpResponse<byte[]>, T> parse) {
        return find(newRead(target, parse));
    }

    private <T> Optional<T> find(Request<T> request) {
        try {
            return Optional.of(request.call(cluster, timeoutMillis));
        } catch (KvonceException e) {
            if (e.is("NOT_FOUND")) {
                return Optional.empty();
            }
            throw e;
        }
    }

    private <T> T write(String method, String target, byte[] body, Function<HttpResponse<byte[]>, T> parse) {
        return write(new Write<>(method, target, body, parse, false));
    }

    private <T> T write(Write<T> write) {
        if (MISSING_KEY.equals(idempotencyKey)) { // Sending it as a new write could apply it twice.
            throw new NullPointerException("the idempotency key of a write must not be null");
        }
        cluster.checkOpen(idempotencyKey);
        if (idempotencyKey == null) {
            return new DefaultWrite<>(cluster, write, timeoutMillis).send();
        }
        if (Ticket.resembles(idempotencyKey)) {
            return Repeat.send(cluster, write, idempotencyKey, timeoutMillis);
        }
        return KeyedWrite.withCallersKey(cluster, write, idempotencyKey, timeoutMillis);
    }

    private boolean hasKey() {
        return idempotencyKey != null && !idempotencyKey.equals(MISSING_KEY);
    }

    private static Write<Txn.Result> asWrite(Txn txn, boolean conditional) {
        byte[] body = Json.write(txn.json());
        return new Write<>("POST", "/v1/txn", body, reply -> Txn.Result.read(Json.parse(reply.body())), conditional);
    }

    private static String path(String route, byte[] key) {
        return "/v1/" + route + "/" + Bytes.escape(Bytes.key("key", key));
    }

    private static long revision(HttpResponse<byte[]> response) {
        return Long.parseLong(response.headers().firstValue("Kvonce-Revision").orElse(""));
    }
}
