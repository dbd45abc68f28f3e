package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import io.micrometer.core.instrument.MeterRegistry;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.annotation.Transactional;

/** The manual's listener that does not await its reply, with and without crashes. */
class UnawaitedReplyTest extends WithBroker<KafkaBroker> {
    private static final List<String> ORDERS = IntStream.range(0, 100).mapToObj(number -> "order-" + number).toList();
    private static final int HALTS = 3;
    private static final int COMMITS_BEFORE_HALT = 20;
    private static final int HALTED = 77;

    private final String replies = name + "-replies";

    UnawaitedReplyTest() throws Exception {
        super(new KafkaBroker());
    }

    static class Reservations {
        @Autowired
        JdbcTemplate jdbc;
        @Autowired
        KafkaTemplate<String, String> kafka;
        @Value("${orders.topic}-replies")
        String replyTopic;

        @KafkaListener(topics = "${orders.topic}", groupId = "${orders.group}")
        @Once(consumer = "reservations", key = "#orderId")
        @Transactional
        public void reserve(String orderId) {
            jdbc.update("INSERT INTO reservations (order_id) VALUES (?)", orderId);
            kafka.send(replyTopic, orderId);
        }
    }

    /** Halts directly after a commit, when a reply that is still in the producer would be lost. */
    static class HaltingApplication implements TransactionExecutionListener {
        private final AtomicInteger commits = new AtomicInteger();

        public static void main(String[] args) {
            new SpringApplicationBuilder(Base.class, Reservations.class, HaltingApplication.class).run(args);
        }

        @Override
        public void afterCommit(TransactionExecution transaction, Throwable failure) {
            boolean inserted = Delivery.CURRENT.get() != null && Delivery.CURRENT.get().entered;
            if (inserted && commits.incrementAndGet() == COMMITS_BEFORE_HALT) {
                Runtime.getRuntime().halt(HALTED);
            }
        }
    }

    private List<String> settings() {
        return List.of("orders.topic=" + name, "orders.group=" + name, "spring.datasource.url=" + url(name),
                "spring.kafka.producer.properties.linger.ms=100", "spring.kafka.listener.concurrency=2",
                "spring.datasource.hikari.maximum-pool-size=3",
                // A static member gets its partitions back without waiting for a session timeout.
                "spring.kafka.consumer.properties.group.instance.id=worker");
    }

    private void runUntilHalted(Path log) throws Exception {
        ProcessBuilder command = new ProcessBuilder("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC",
                "-cp", System.getProperty("java.class.path"), HaltingApplication.class.getName());
        settings().forEach(setting -> command.command().add("--" + setting));
        Process process = command.redirectErrorStream(true).redirectOutput(log.toFile()).start();
        try {
            process.waitFor(3, TimeUnit.MINUTES);
        } finally {
            process.destroyForcibly();
        }
        assertThat(process.waitFor()).as(Files.readString(log)).isEqualTo(HALTED);
    }

    @BeforeEach
    void createTableAndReplyTopic() throws Exception {
        database.execute("CREATE TABLE reservations (order_id text)");
        broker.admin.createTopics(List.of(new NewTopic(replies, 1, (short) 1))).all().get();
    }

    private void publish(String order, int partition) throws Exception {
        broker.producer.send(new ProducerRecord<>(name, partition, null, order.getBytes(UTF_8))).get();
    }

    private void awaitReservations() {
        eventually(() -> assertThat(database.queryForList("SELECT order_id FROM reservations", String.class))
                .containsExactlyInAnyOrderElementsOf(ORDERS));
    }

    private List<String> storedReplies() {
        return broker.read(replies).stream().map(reply -> new String(reply.body(), UTF_8)).toList();
    }

    @Test
    void everyRowHasItsReply(@TempDir Path directory) throws Exception {
        for (int i = 0; i < ORDERS.size(); i++) {
            publish(ORDERS.get(i), i % 2);
        }
        for (int i = 0; i < HALTS; i++) {
            runUntilHalted(directory.resolve("log"));
        }
        start(Reservations.class, settings().toArray(String[]::new));

        awaitReservations();
        assertThat(storedReplies()).containsAll(ORDERS);
    }

    @Test
    void concurrentCopiesGiveOneReply() throws Exception {
        for (String order : ORDERS) {
            publish(order, 0);
            publish(order, 1);
        }
        start(Reservations.class, settings().toArray(String[]::new));

        awaitReservations();
        var duplicates = app.getBean(MeterRegistry.class).get("kvonce.listener.attempts").tag("outcome", "duplicate");
        eventually(() -> assertThat(duplicates.functionCounter().count()).isGreaterThanOrEqualTo(ORDERS.size()));
        assertThat(storedReplies()).containsExactlyInAnyOrderElementsOf(ORDERS);
        assertThat(broker.read(target)).isEmpty();
    }
}
