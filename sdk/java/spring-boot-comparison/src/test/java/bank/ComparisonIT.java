package bank;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;
import org.assertj.core.api.SoftAssertions;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Compares the application with and without the starter. Run it with {@code .ci/spring comparison}. */
class ComparisonIT {
    private static final String POISON = "-(malformed|overflow|unknown)-\\d+ ";
    private static final String KAFKA_HANDLER = "card: the starter's retries and dead letters replace "
            + "org.springframework.kafka.listener.DefaultErrorHandler";
    private static final String RABBIT_HANDLER =
            "transfer: the starter's retries and dead letters replace the container's retry interceptor";
    private static final String RELAY = "Outbox declines publishes without the application's templates";
    private static final String STARTUP = "skips duplicates, and writes dead letters without the application's "
            + "templates; see the health indicator kvonce and the meters kvonce.listener.*";

    /** Patterns for lines of the form "FACT: CONTROL -> STARTER". Each must match a difference. */
    private static final List<Intended> INTENDED = List.of(
            new Intended("letter cards" + POISON + "k(vonce-|afka_)\\S+: null -> .*", KAFKA_HANDLER),
            new Intended("letter cards" + POISON + "kafka_dlt-exception-message: .*", KAFKA_HANDLER),
            new Intended("span cards" + POISON + "bank-cards-dlt send .* -> null", STARTUP),
            new Intended("metric spring_kafka_template.*bank-cards-dlt.* -> null", STARTUP),
            // Spring never ends the observation of a record that it cannot convert.
            new Intended("(span cards-malformed-|metric spring_kafka_listener.*ConversionException).*: null -> .*",
                    "Dead-lettered a message of consumer cards: cannot convert the message"),

            new Intended("letter transfers" + POISON + "(kvonce-\\S+: null ->|x-exception-).*", RABBIT_HANDLER),
            new Intended("span transfers" + POISON + "/bank-transfers.dlq send .* -> null", STARTUP),
            new Intended("metric spring_rabbit_template.*bank-transfers.dlq.* -> null", STARTUP),
            // Spring's retry interceptor makes a dead letter look like a success.
            new Intended("span transfers" + POISON + "bank-transfers receive error: null -> .*", RABBIT_HANDLER),
            new Intended("metric spring_rabbit_listener.*(\"none\".*: 6|Exception\".*: null).* -> 3.0", RABBIT_HANDLER),

            new Intended("event \\S+-decline-\\d+ Idempotency-Key: null -> .*", RELAY),
            new Intended("(span \\S+ bank-declined send|metric spring_kafka_template.*bank-declined).* -> null", RELAY),
            new Intended("(table \\w+ bank.|metric )kvonce_outbox\\w*: null -> present", RELAY),

            new Intended("(table \\w+ bank.kvonce_inbox\\w+|metric kvonce_listener): null -> present", STARTUP),
            new Intended("\\S*health kvonce: null -> UP", STARTUP));
    private static final String DUPLICATE = "(row|event|span) \\w+-twice-.* count: 2 -> 1";

    private static Run control;

    private record Intended(String difference, String logLine) { }

    private record Run(Map<String, String> facts, String log) {
        static Run of(String variant, String... options) throws Exception {
            try (Deployment app = new Deployment(variant, options)) {
                Scenario scenario = new Scenario(app);
                scenario.run();
                return new Run(scenario.facts, app.log());
            }
        }
    }

    @BeforeAll
    static void runControl() throws Exception {
        control = Run.of("control");
        assertThat(control.log).doesNotContain("io.kvonce");
        assertThat(control.facts).containsEntry("account a south opening", "1000")
                .containsEntry("outage-health db south", "DOWN")
                .containsEntry("span cards-outage-0 bank-booked send parent", "CONSUMER");
    }

    @ParameterizedTest
    @ValueSource(strings = {"", "spring.aot.enabled=true", "spring.main.lazy-initialization=true"})
    void differsOnlyAsIntended(String property) throws Exception {
        Run starter = property.isEmpty() ? Run.of("starter") : Run.of("starter", "-D" + property);
        List<String> differences = Stream.of(control, starter).flatMap(run -> run.facts.keySet().stream()).distinct()
                .filter(fact -> !Objects.equals(control.facts.get(fact), starter.facts.get(fact)))
                .map(fact -> fact + ": " + control.facts.get(fact) + " -> " + starter.facts.get(fact))
                .map(line -> line.replaceAll("[^ -~]", "?")).toList();

        SoftAssertions softly = new SoftAssertions();
        softly.assertThat(differences.stream().filter(line -> !line.matches(DUPLICATE)
                && INTENDED.stream().noneMatch(intended -> line.matches(intended.difference))))
                .as("unintended differences").isEmpty();
        for (Intended intended : INTENDED) {
            softly.assertThat(differences.stream().anyMatch(line -> line.matches(intended.difference)))
                    .as("%s occurs", intended).isTrue();
            softly.assertThat(starter.log.contains(intended.logLine)).as("%s is logged", intended).isTrue();
        }
        softly.assertThat(starter.facts.entrySet()).filteredOn(fact -> fact.getKey().matches("(row|event) .* count"))
                .as("each payment takes effect once").allMatch(fact -> fact.getValue().equals("1"));
        softly.assertThat(starter.log.contains("Starting AOT-processed")).isEqualTo(property.contains("aot"));
        softly.assertAll();
    }
}
