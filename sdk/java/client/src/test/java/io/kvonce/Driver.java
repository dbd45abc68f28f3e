package io.kvonce;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.math.BigInteger;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Base64;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Function;
import java.util.function.ToLongBiFunction;
import java.util.stream.Stream;

/** Runs one request of the conformance suite. sdk/conformance/README.md describes the protocol. */
final class Driver extends Thread {
    private static final Map<String, Object> CLIENTS = new ConcurrentHashMap<>();
    private static final Map<Long, Driver> CALLS = new ConcurrentHashMap<>();
    private static final PrintStream OUT = new PrintStream(System.out, true, UTF_8);

    private final Json request;
    private final CountDownLatch proceed = new CountDownLatch(1);
    private Exception raised;
    private volatile Exception failure;

    private Driver(Json request) {
        this.request = request;
        setDaemon(true);
    }

    public static void main(String[] args) {
        new BufferedReader(new InputStreamReader(System.in, UTF_8)).lines().forEach(line -> {
            Json request = Json.parse(line.getBytes(UTF_8));
            switch (request.string("op")) {
                case "proceed" -> CALLS.get(request.number("target")).proceed.countDown();
                case "cancel" -> CALLS.get(request.number("target")).interrupt();
                default -> CALLS.computeIfAbsent(request.number("id"), id -> new Driver(request)).start();
            }
        });
    }

    @Override
    public void run() {
        try {
            emit(Json.of("result", request.string("op").equals("connect") ? connect() : invoke()));
        } catch (Exception e) {
            failure = e;
            emit(Json.of("error", describe(e)));
        }
    }

    private void emit(Json line) {
        OUT.println(new String(Json.write(line.put("id", request.get("id"))), UTF_8));
    }

    private Json describe(Exception error) {
        Json json = Json.of("message", error.getMessage());
        String kind = error instanceof IllegalArgumentException ? "argument" : "other";
        if (error instanceof Declined declined) {
            kind = "declined";
            json.put("replayed", declined.replayed());
        } else if (error instanceof KvonceException e) {
            kind = isInterrupted() ? "cancelled" : "kvonce";
            json.put("code", e.code()).put("status", e.status()).put("stopped", e.stopped())
                    .put("outcome", e.outcome().name().toLowerCase(Locale.ROOT))
                    .put("action", e.action().name().toLowerCase(Locale.ROOT))
                    .put("idempotency_key", e.idempotencyKey()).put("key", encodeKey(e.key()))
                    .put("cause_key", e.getCause() instanceof KvonceException cause ? encodeKey(cause.key()) : null);
        }
        return json.put("kind", error == raised ? "handler" : kind);
    }

    private Object connect() {
        ClientBuilder builder = Client.builder().timeout(duration(request, "timeout_ms"));
        if (request.get("endpoints") instanceof List<?> list) {
            builder.endpoints(list.stream().map(String.class::cast).toList());
        } else {
            builder.endpoints(request.string("endpoints"));
        }
        if (request.has("token")) {
            builder.token(request.string("token"));
        } else if (request.has("token_file")) {
            builder.tokenFile(Path.of(request.string("token_file")));
        }
        CLIENTS.put(request.string("client"), builder.caFile(Path.of(request.string("ca_file"))).build());
        return null;
    }

    private Object invoke() throws Exception {
        Object target = CLIENTS.get(request.string("client"));
        if (target instanceof Lifetime lifetime) {
            return invoke(lifetime);
        }
        return target instanceof Session session ? invoke(session) : invoke((Client) target);
    }

    private Object invoke(Lifetime lifetime) throws InterruptedException {
        if (request.string("op").equals("check")) {
            lifetime.check();
        } else {
            lifetime.awaitLost(Duration.ofDays(1));
        }
        return null;
    }

    private Object invoke(Session session) throws Exception {
        Json r = request;
        session = r.has("timeout_ms") ? session.withTimeout(duration(r, "timeout_ms")) : session;
        return switch (r.string("op")) {
            case "put" -> r.flag("keep_ttl") ? session.putKeepTtl(data(r, "key"), data(r, "value"))
                    : session.put(data(r, "key"), data(r, "value"), duration(r, "ttl_ms"));
            case "refresh" -> {
                session.refresh(data(r, "key"), duration(r, "ttl_ms"));
                yield null;
            }
            case "put_ephemeral" -> CLIENTS.put(r.string("as"), session.putEphemeral(data(r, "key"), data(r, "value")));
            case "delete" -> session.delete(data(r, "key"));
            case "increment" -> "" + session.increment(data(r, "key"), integer(r, "by", 1L), integer(r, "min", null));
            case "increments" -> increments(session::increment);
            case "compare_and_swap" -> session.compareAndSwap(data(r, "key"),
                    r.has("expected") ? data(r, "expected") : null, data(r, "value"), duration(r, "ttl_ms"));
            case "txn" -> encode(session.txn(txn(r)));
            case "resolve" -> encode(session.resolve(CALLS.get(r.number("target")).failure));
            case "close" -> {
                session.close();
                yield null;
            }
            default -> throw new UnsupportedOperationException(r.string("op"));
        };
    }

    private Queue<String> increments(ToLongBiFunction<String, Long> increment) throws Exception {
        Queue<String> values = new ConcurrentLinkedQueue<>();
        AtomicLong remaining = new AtomicLong(request.has("count") ? request.number("count") : Long.MAX_VALUE);
        AtomicBoolean written = new AtomicBoolean();
        Callable<Void> worker = () -> {
            boolean last = false;
            while (!last && remaining.getAndDecrement() > 0) {
                last = proceed.getCount() == 0;
                values.add("" + increment.applyAsLong(request.string("key"), 1L));
                if (!written.getAndSet(true)) {
                    emit(Json.of("event", "written"));
                }
            }
            return null;
        };
        int workers = (int) request.number("workers");
        for (Future<Void> finished : Cluster.THREADS.invokeAll(Collections.nCopies(workers, worker))) {
            finished.get();
        }
        return values;
    }

    private Object invoke(Client client) throws Exception {
        Json r = request;
        client = r.has("timeout_ms") ? client.withTimeout(duration(r, "timeout_ms")) : client;
        client = r.has("idempotency_key") ? client.withIdempotencyKey(r.string("idempotency_key")) : client;
        return switch (r.string("op")) {
            case "get" -> encode(client.get(data(r, "key")).orElse(null));
            case "put" -> r.flag("keep_ttl") ? client.putKeepTtl(data(r, "key"), data(r, "value"))
                    : client.put(data(r, "key"), data(r, "value"), duration(r, "ttl_ms"));
            case "refresh" -> {
                client.refresh(data(r, "key"), duration(r, "ttl_ms"));
                yield null;
            }
            case "delete" -> client.delete(data(r, "key"));
            case "increment" -> "" + client.increment(data(r, "key"), integer(r, "by", 1L), integer(r, "min", null));
            case "increments" -> increments(client::increment);
            case "list" -> list(client, r).map(Driver::encode).toList();
            case "compare_and_swap" -> client.compareAndSwap(data(r, "key"),
                    r.has("expected") ? data(r, "expected") : null, data(r, "value"), duration(r, "ttl_ms"));
            case "txn" -> encode(client.txn(txn(r)));
            case "process" -> encode(client.process(r.string("consumer"), message(r), txn(r.object("txn"))));
            case "process_batch" -> client.processBatch(r.string("consumer"),
                    r.objects("items").map(item -> new BatchItem(message(item), txn(item.object("txn")))).toList())
                    .stream().map(this::encodeResult).toList();
            case "session" -> CLIENTS.put(r.string("as"), client.session("", duration(r, "ttl_ms")));
            case "once" -> once(client).result();
            case "handle" -> encode(once(client));
            default -> throw new UnsupportedOperationException(r.string("op"));
        };
    }

    private static Stream<Entry> list(Client client, Json r) {
        if (r.flag("reverse")) {
            return client.listReverse(data(r, "prefix"), data(r, "start"), data(r, "end"), r.flag("keys_only"));
        }
        if (r.has("start_after")) {
            return client.listAfter(data(r, "prefix"), data(r, "start_after"), r.flag("keys_only"));
        }
        return client.list(data(r, "prefix"), data(r, "start"), r.flag("keys_only"));
    }

    private Json encodeResult(BatchResult result) {
        Json json = Json.of("action", result.action().name().toLowerCase(Locale.ROOT));
        return result.error() != null ? json.put("error", describe(result.error()))
                : json.put("receipt", encode(result.receipt()));
    }

    private static Message message(Json json) {
        Message message = Message.of(data(json, "key")).withBody(data(json, "body"));
        message = json.has("entity") ? message.withEntity(json.string("entity"), json.number("sequence")) : message;
        return message.withFingerprint(data(json, "fingerprint"));
    }

    private Receipt<Object> once(Client client) throws Exception {
        Json r = request;
        OnceOptions o = r.flag("rerunnable") ? OnceOptions.defaults().withRerunnable() : OnceOptions.defaults();
        o = r.has("lease_ms") ? o.withLease(duration(r, "lease_ms")) : o;
        o = r.has("wait_ms") ? o.withWait(duration(r, "wait_ms")) : o;
        o = r.has("max_attempts") ? o.withMaxAttempts((int) r.number("max_attempts")) : o;
        o = r.has("idempotency_window_ms") ? o.withIdempotencyWindow(duration(r, "idempotency_window_ms")) : o;
        return client.once(r.string("consumer"), message(r), o, Serializer.json(), this::handle);
    }

    private Object handle(Attempt attempt) throws Exception {
        emit(Json.of("event", "started").put("idempotency_key", attempt.idempotencyKey())
                .put("fence", "" + attempt.fence()).put("attempt", attempt.number())
                .put("maybe_sent", attempt.maybeSent()).put("step_key", attempt.stepKey("capture")));
        String text = String.valueOf(request.get("message"));
        for (Object step : request.require("steps", List.class)) {
            switch ((String) step) {
                case "effect" -> emit(Json.of("event", "effect"));
                case "wait" -> proceed.await();
                case "wait_lost" -> {
                    attempt.awaitLost(Duration.ofDays(1));
                    emit(Json.of("event", "lease_lost"));
                }
                case "check" -> Attempt.current().check();
                case "stage" -> attempt.stage(txn(request.object("txn")));
                case "nested" -> new Driver(request.object("nested")).invoke();
                case "unstorable" -> request.put("result", request);
                case "decline" -> throw new Declined(request.get("result"));
                case "raise" -> raise(new IOException(text));
                case "not_sent" -> raise(new NotSent(text));
                case "give_up" -> raise(request.flag("not_sent") ? GiveUp.notSent(text) : new GiveUp(text));
                default -> throw new UnsupportedOperationException("step " + step);
            }
        }
        return request.get("result");
    }

    private void raise(Exception error) throws Exception {
        raised = error;
        throw error;
    }

    private static Txn txn(Json json) {
        Function<String, Stream<Json>> part = name -> json.has(name) ? json.objects(name) : Stream.of();
        Txn txn = Txn.when(part.apply("compare").map(Driver::compare).toArray(Compare[]::new))
                .then(part.apply("then").map(Driver::op).toArray(Op[]::new))
                .otherwise(part.apply("else").map(Driver::op).toArray(Op[]::new));
        return json.flag("record_failed") ? txn.recordFailed() : txn;
    }

    private static Compare compare(Json json) {
        Compare.Key key = Compare.key(data(json, "key"));
        Compare.Relation relation = Map.of("=", Compare.Relation.EQUAL, "!=", Compare.Relation.NOT_EQUAL,
                "<", Compare.Relation.LESS, "<=", Compare.Relation.LESS_OR_EQUAL,
                ">", Compare.Relation.GREATER, ">=", Compare.Relation.GREATER_OR_EQUAL)
                .get(Objects.toString(json.get("op"), "="));
        String name = oneOf(json, "exists", "value", "number", "version", "create_revision", "mod_revision");
        return switch (name) {
            case "exists" -> key.exists(json.flag(name));
            case "value" -> key.value(relation, data(json, name));
            case "number" -> key.number(relation, integer(json, name, null));
            case "version" -> key.version(relation, integer(json, name, null));
            case "create_revision" -> key.createRevision(relation, integer(json, name, null));
            default -> key.modRevision(relation, integer(json, name, null));
        };
    }

    private static Op op(Json json) {
        String name = oneOf(json, "get", "put", "put_next", "refresh", "delete", "increment", "append", "delete_range");
        Json o = json.object(name);
        return switch (name) {
            case "get" -> Op.get(data(o, "key"));
            case "put" -> o.flag("ephemeral") ? Op.putEphemeral(data(o, "key"), data(o, "value"))
                    : o.flag("keep_ttl") ? Op.putKeepTtl(data(o, "key"), data(o, "value"))
                    : Op.put(data(o, "key"), data(o, "value"), duration(o, "ttl_ms"));
            case "put_next" -> Op.putNext(data(o, "prefix"), data(o, "value"), duration(o, "ttl_ms"));
            case "refresh" -> Op.refresh(data(o, "key"), duration(o, "ttl_ms"));
            case "delete" -> Op.delete(data(o, "key"));
            case "increment" -> Op.increment(data(o, "key"), integer(o, "by", 1L), integer(o, "min", null));
            case "append" -> Op.append(data(o, "key"), data(o, "suffix"));
            default -> Op.deleteRange(data(o, "start"), data(o, "end"));
        };
    }

    private static String oneOf(Json json, String... names) {
        return Stream.of(names).filter(json::has).findAny().orElseThrow();
    }

    /** Converts text as the client's String overloads do. Other types would not compile. */
    private static byte[] data(Json json, String name) {
        if (json.get(name) instanceof Map) {
            return Base64.getDecoder().decode(json.object(name).string("base64"));
        }
        return json.has(name) ? Bytes.utf8(name, json.string(name)) : Bytes.EMPTY;
    }

    private static Long integer(Json json, String name, Long fallback) {
        return json.has(name) ? Long.valueOf(new BigInteger(json.string(name)).longValue()) : fallback;
    }

    private static Duration duration(Json json, String name) {
        return json.get(name) instanceof Number ms ? Duration.ofNanos(Math.round(ms.doubleValue() * 1e6)) : null;
    }

    private static Json encode(Receipt<?> receipt) {
        return Json.of("result", receipt.result()).put("txn", encode(receipt.txn()))
                .put("replayed", receipt.status() == Receipt.Status.DUPLICATE);
    }

    private static Json encode(Session.Result txn) {
        return encode(new Txn.Result(txn.succeeded(), txn.results(), txn.revision()));
    }

    private static Json encode(Txn.Result txn) {
        return txn == null ? null : Json.of("succeeded", txn.succeeded()).put("results", txn.results().stream()
                .map(op -> Json.of("entry", encode(op.entry())).put("number", "" + op.number())
                        .put("key", encodeKey(op.key()))).toList());
    }

    private static String encodeKey(byte[] key) {
        return key == null ? null : Base64.getEncoder().encodeToString(key);
    }

    private static Json encode(Entry entry) {
        Base64.Encoder base64 = Base64.getEncoder();
        return entry == null ? null : Json.of("key", base64.encodeToString(entry.key()))
                .put("value", base64.encodeToString(entry.value())).put("version", "" + entry.version())
                .put("create_revision", "" + entry.createRevision()).put("mod_revision", "" + entry.modRevision())
                .put("ttl_ms", entry.ttl() == null ? null : entry.ttl().toMillis());
    }
}
