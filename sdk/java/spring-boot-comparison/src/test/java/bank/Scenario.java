package bank;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageBuilder;
import org.springframework.util.DigestUtils;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;

/** Sends the seeded messages to one deployment, and describes all that is visible from outside as facts. */
final class Scenario {
    private static final List<String> SOURCES = List.of("cards", "transfers");
    private static final String COUNTS = "spring_\\w+_seconds_count.*";
    /** These depend on timing or on the call stack, so only their presence is a fact. */
    private static final String VARYING = ".*(stacktrace|timestamp|delivery_tag|client_id|listener.id|consumer.id)";

    final Map<String, String> facts = new TreeMap<>();
    private final Deployment app;
    private final Random random = new Random(Long.getLong("seed", 1));
    private final Map<String, String> paymentOfTrace = new HashMap<>();
    private final List<Sent> sent = new ArrayList<>();

    private record Sent(String id, String source, String tenant, int partition, String body) { }

    Scenario(Deployment app) {
        this.app = app;
    }

    void run() throws IOException {
        app.eventually(() -> assertThat(app.log()).contains("Started Bank", "partitions assigned"));
        oneAtATime();
        recordMetrics();
        recordHealth("health");
        outage();
        burst();
        recordHealth("final-health");
        recordRows();
        recordSpans();
    }

    /** Without concurrency, the number of attempts is deterministic, and so are the metrics. */
    private void oneAtATime() {
        for (Sent message : shuffled(List.of("credit", "credit", "decline", "unknown", "overflow", "malformed"))) {
            send(message);
            awaitOutputs();
        }
        awaitObservations();
    }

    /** It lasts for more attempts than an ordinary failure gets. */
    private void outage() throws IOException {
        app.setDatabaseUp("south", false);
        String failures = "spring_kafka_listener_seconds_count.*";
        double before = sum(failures);
        SOURCES.forEach(source -> send(compose("outage", source, "south", 0)));
        app.eventually(() -> assertThat(sum(failures)).isGreaterThan(before + 3));
        recordHealth("outage-health");
        app.setDatabaseUp("south", true);
        awaitOutputs();
        awaitObservations();
    }

    /** Four threads update the same accounts. Each payment of the kind "twice" arrives again. */
    private void burst() throws IOException {
        List<String> kinds = new ArrayList<>(Collections.nCopies(30, "burst"));
        kinds.addAll(List.of("twice", "twice", "twice", "twice-decline"));
        List<Sent> messages = shuffled(kinds);
        messages.addAll(messages.stream().filter(message -> message.id.contains("twice")).toList());
        Collections.shuffle(messages, random);
        String successes = "spring_\\w+_listener_seconds_count.*error=\"none\".*";
        double before = sum(successes);
        messages.forEach(this::send);
        app.eventually(() -> assertThat(sum(successes)).isGreaterThanOrEqualTo(before + messages.size()));
        awaitOutputs();
        awaitObservations();
        facts.put("metric successes in the burst", String.valueOf(sum(successes) - before));
    }

    private List<Sent> shuffled(List<String> kinds) {
        List<Sent> messages = new ArrayList<>();
        for (String source : SOURCES) {
            kinds.forEach(kind -> messages.add(
                    compose(kind, source, Deployment.TENANTS.get(random.nextInt(2)), messages.size())));
        }
        Collections.shuffle(messages, random);
        return messages;
    }

    private Sent compose(String kind, String source, String tenant, int number) {
        String id = source + "-" + kind + "-" + number;
        long amount = kind.equals("overflow") ? Long.MAX_VALUE
                : kind.endsWith("decline") ? -1_000_000 : 1 + random.nextInt(100);
        Payment payment = new Payment(id, kind.equals("unknown") ? "z" : random.nextBoolean() ? "a" : "b", amount);
        String body = kind.equals("malformed") ? "{" + id : JsonMapper.shared().writeValueAsString(payment);
        return new Sent(id, source, tenant, random.nextInt(3), body);
    }

    private void send(Sent message) {
        sent.add(message);
        String trace = DigestUtils.md5DigestAsHex(message.id.getBytes(UTF_8));
        paymentOfTrace.put(trace, message.id);
        Map<String, Object> headers =
                Map.of("tenant", message.tenant, "traceparent", "00-" + trace + "-0000000000000001-01");
        String target = app.name + "-" + message.source;
        if (message.source.equals("cards")) {
            var record = new ProducerRecord<>(target, message.partition, message.id, message.body);
            headers.forEach((name, value) -> record.headers().add(name, value.toString().getBytes(UTF_8)));
            app.kafka.send(record);
        } else {
            app.rabbit.send(target, MessageBuilder.withBody(message.body.getBytes(UTF_8)).copyHeaders(headers)
                    .setContentType("application/json").setMessageId(message.id).build());
        }
    }

    /** Waits until each payment has an event or a dead letter. */
    private void awaitOutputs() {
        app.eventually(() -> {
            readOutputs();
            assertThat(sent).allMatch(message -> facts.containsKey("event " + message.id + " count")
                    || facts.containsKey("letter " + message.id + " count"));
        });
    }

    /** An observation ends shortly after its message is visible. */
    private void awaitObservations() {
        app.eventually(() -> {
            double before = sum(COUNTS);
            app.flushSpans();
            app.flushSpans();
            assertThat(sum(COUNTS)).isEqualTo(before);
        });
        readOutputs();
    }

    private void readOutputs() {
        app.output.endOffsets(app.output.assignment()).forEach((partition, end) -> {
            while (app.output.position(partition) < end) {
                app.output.poll(Duration.ofMillis(100)).forEach(record -> {
                    Map<String, Object> parts = new HashMap<>(
                            Map.of("topic", record.topic(), "partition", record.partition(), "body", record.value()));
                    record.headers().forEach(header -> parts.put(header.key(), new String(header.value(), UTF_8)));
                    describe((record.topic().endsWith("-dlt") ? "letter " : "event ") + record.key(), parts);
                });
            }
        });
        for (Message letter; (letter = app.rabbit.receive(app.name + "-transfers.dlq")) != null;) {
            Map<String, Object> parts = new HashMap<>(letter.getMessageProperties().getHeaders());
            parts.put("body", new String(letter.getBody(), UTF_8));
            parts.put("content-type", letter.getMessageProperties().getContentType());
            describe("letter " + letter.getMessageProperties().getMessageId(), parts);
        }
    }

    private void describe(String subject, Map<String, Object> parts) {
        facts.merge(subject + " count", "1", (count, one) -> String.valueOf(Integer.parseInt(count) + 1));
        parts.forEach((name, value) -> {
            String text = name.equals("traceparent") ? paymentOfTrace.get(value.toString().split("-")[1]) : "" + value;
            facts.put(subject + " " + name, name.matches(VARYING) ? "present" : ("" + text).replace(app.name, "bank"));
        });
    }

    private void recordRows() {
        for (String tenant : Deployment.TENANTS) {
            var database = Deployment.connect(app.name + tenant);
            database.queryForList("SELECT payment, account, amount, status FROM bank.entry")
                    .forEach(row -> describe("row " + row.get("payment") + " " + tenant, row));
            // A duplicate changes a balance and its entries alike, but a lost update does not.
            database.queryForList("SELECT name, balance - (SELECT sum(amount) FROM bank.entry WHERE account = name "
                    + "AND status = 'booked') AS opening FROM bank.account")
                    .forEach(row -> describe("account " + row.get("name") + " " + tenant, row));
            database.queryForList("SELECT schemaname || '.' || tablename FROM pg_tables WHERE schemaname NOT IN "
                    + "('pg_catalog', 'information_schema')", String.class)
                    .forEach(table -> facts.put("table " + tenant + " " + table, "present"));
        }
    }

    private void recordHealth(String label) throws IOException {
        recordHealth(label, JsonMapper.shared().readTree(app.actuator("health")));
    }

    private void recordHealth(String path, JsonNode health) {
        facts.put(path, health.path("status").asString());
        health.path("components").forEachEntry((name, part) -> recordHealth(path + " " + name, part));
    }

    /** Spring's counts of messages and repository calls must be equal. Of other meters, only the family must exist. */
    private void recordMetrics() throws IOException {
        metrics().forEach((series, value) -> {
            if (series.matches(COUNTS)) {
                facts.merge("metric " + series.replaceAll("(listener_id=\"cards)-\\d", "$1"), value.toString(),
                        (first, second) -> String.valueOf(Double.parseDouble(first) + value));
            } else if (!series.startsWith("jvm_")) {
                facts.put("metric " + series.replaceAll("^([a-z]+_[a-z]+).*", "$1"), "present");
            }
        });
    }

    private Map<String, Double> metrics() throws IOException {
        Map<String, Double> metrics = new HashMap<>();
        app.actuator("prometheus").replace(app.name, "bank").lines().filter(line -> !line.startsWith("#"))
                .map(line -> line.split(" (?=\\S+$)")).forEach(pair -> metrics.put(pair[0], Double.valueOf(pair[1])));
        return metrics;
    }

    private double sum(String series) throws IOException {
        return metrics().entrySet().stream().filter(entry -> entry.getKey().matches(series))
                .mapToDouble(Map.Entry::getValue).sum();
    }

    /** In the outage and the burst, timing decides which attempts fail, so only the successful ones are facts. */
    private void recordSpans() {
        Map<String, String> kinds = new HashMap<>(Map.of("0000000000000001", "sender"));
        app.spans.forEach(span -> kinds.put(span.path("id").asString(), span.path("kind").asString()));
        for (JsonNode span : app.spans) {
            String payment = paymentOfTrace.getOrDefault(span.path("traceId").asString(), "unrelated");
            boolean retried = span.path("tags").has("error") && payment.matches(".*(outage|burst|twice).*");
            // A span has no name if it never ended, and the garbage collector happened to find it.
            if (!retried && span.has("name") && !span.path("kind").asString().equals("SERVER")) {
                Map<String, Object> parts = new HashMap<>();
                parts.put("parent", kinds.get(span.path("parentId").asString()));
                span.path("tags").forEachEntry((name, value) -> parts.put(name, value.asString()));
                describe("span " + payment + " " + span.path("name").asString().replace(app.name, "bank"), parts);
            }
        }
    }
}
