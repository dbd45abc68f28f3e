package io.kvonce.suite;

import io.kvonce.Event;
import io.kvonce.spring.Outbox;
import io.kvonce.suite.Rounds.Variant;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.core.ProducerFactory;
import org.springframework.util.Assert;
import org.springframework.util.function.ThrowingSupplier;

/** Measures what it costs to watch a template's sends, and to make a listener's reply durable. */
@EnableAutoConfiguration
@Import(Replies.class)
public final class ReplyBenchmark {
    private static final String REPLIES = "replies";
    private static final int ORDERS_PER_ROUND = 500;
    private static final int SENDS_PER_ROUND = 50_000;

    private final ProducerFactory<String, String> factory;
    private final KafkaTemplate<String, String> orders;
    private final Outbox outbox;
    private final JdbcTemplate jdbc;

    ReplyBenchmark(ProducerFactory<String, String> factory, Outbox outbox, JdbcTemplate jdbc) {
        Assert.state(!factory.getPostProcessors().isEmpty(), "the starter does not watch Boot's factory");
        this.factory = factory;
        this.outbox = outbox;
        this.jdbc = jdbc;
        orders = unwatchedTemplate();
    }

    /** Prints the two comparisons. */
    public static void main(String[] args) {
        try (ConfigurableApplicationContext context = SpringApplication.run(ReplyBenchmark.class, args)) {
            context.getBean(ReplyBenchmark.class).run();
        }
    }

    private void run() {
        KafkaTemplate<String, String> unwatched = unwatchedTemplate();
        KafkaTemplate<String, String> control = unwatchedTemplate();
        KafkaTemplate<String, String> watched = new KafkaTemplate<>(factory);
        measure("A template outside any listener", 20, List.of(
                new Variant("unwatched", () -> sendRound(unwatched)),
                new Variant("unwatched, as a control", () -> sendRound(control)),
                new Variant("watched", () -> sendRound(watched))));
        measure("A listener's reply", 60, List.of(
                new Variant("unwatched", reply(unwatched)),
                new Variant("unwatched, as a control", reply(control)),
                new Variant("confirmed", reply(watched)),
                new Variant("outbox", () -> listenerRound(this::addToOutbox, this::awaitEmptyOutbox))));
    }

    private static void measure(String title, int seconds, List<Variant> variants) {
        Rounds.run(seconds / 3, variants); // This warms up the JVM.
        Rounds.run(seconds, variants).report(title);
    }

    /** Its factory is not a bean, so it sends as it would without the starter. */
    private KafkaTemplate<String, String> unwatchedTemplate() {
        return new KafkaTemplate<>(new DefaultKafkaProducerFactory<>(factory.getConfigurationProperties()));
    }

    private ThrowingSupplier<Double> reply(KafkaTemplate<String, String> kafka) {
        return () -> listenerRound(orderId -> kafka.send(REPLIES, orderId), kafka::flush);
    }

    private void addToOutbox(String orderId) {
        outbox.add(Event.of(orderId, REPLIES, orderId));
    }

    private void awaitEmptyOutbox() {
        while (jdbc.queryForObject("SELECT EXISTS (SELECT FROM kvonce_outbox_events)", Boolean.class)) {
            jdbc.execute("SELECT pg_sleep(0.002)");
        }
    }

    private static double sendRound(KafkaTemplate<String, String> kafka) {
        long start = System.nanoTime();
        for (int i = 0; i < SENDS_PER_ROUND; i++) {
            kafka.send(REPLIES, "reserved");
        }
        kafka.flush();
        return SENDS_PER_ROUND * 1e9 / (System.nanoTime() - start);
    }

    /** A round ends when Kafka has confirmed its last reply. */
    private double listenerRound(Consumer<String> reply, Runnable awaitReplies) throws InterruptedException {
        Replies.reply = reply;
        for (int i = 0; i < ORDERS_PER_ROUND; i++) {
            orders.send("orders", UUID.randomUUID().toString());
        }
        orders.flush();
        long start = System.nanoTime();
        Replies.ALLOWED.release(ORDERS_PER_ROUND);
        Assert.state(Replies.COMMITTED.tryAcquire(ORDERS_PER_ROUND, 1, TimeUnit.MINUTES), "a round did not finish");
        awaitReplies.run();
        return ORDERS_PER_ROUND * 1e9 / (System.nanoTime() - start);
    }
}
