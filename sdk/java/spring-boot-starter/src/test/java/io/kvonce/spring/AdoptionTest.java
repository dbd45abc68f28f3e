package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.kvonce.Dialect;
import io.kvonce.SqlInbox;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.aot.AbstractAotProcessor;
import org.springframework.context.aot.ContextAotProcessor;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.kafka.annotation.EnableKafka;
import org.springframework.transaction.annotation.Transactional;

/** The ways in which existing applications are built, started and tested. */
class AdoptionTest extends WithBroker<RabbitBroker> {
    private static final String H2 = "spring.datasource.url=jdbc:h2:mem:adoption;DB_CLOSE_DELAY=-1";

    AdoptionTest() throws Exception {
        super(new RabbitBroker());
    }

    private static List<String> blocks(String language) throws IOException {
        return Pattern.compile("(?ms)^<!-- test: adoption -->\n```" + language + "\n(.*?)^```$")
                .matcher(Files.readString(Path.of("../../../docs/sql/spring.md"))).results()
                .map(block -> block.group(1)).toList();
    }

    @Test
    void guideQuotesTheTests() throws IOException {
        Path tests = Path.of("src/test/java/io/kvonce/spring");
        String sources = Files.readString(tests.resolve("TenantTest.java"))
                + Files.readString(tests.resolve("ErrorHandlingTest.java"));
        assertThat(blocks("java")).hasSize(2).allSatisfy(block -> assertThat(sources)
                .containsIgnoringWhitespaces(block.replaceFirst("^@Once\\(consumer.*", "")));
    }

    private static String disabled() throws IOException {
        return blocks("properties").get(0);
    }

    @Test
    void stillDeliversMessagesIfDisabled() throws Exception {
        try (KafkaBroker kafka = new KafkaBroker()) {
            kafka.create(name);
            kafka.send(name, "a".getBytes(UTF_8), Map.of());
            kafka.send(name, "a".getBytes(UTF_8), Map.of());
        }
        start(KafkaTest.Plain.class, (disabled() + "spring.kafka.consumer.auto-offset-reset=earliest").split("\n"));
        awaitLedger("a", "a");
    }

    @Test
    void canBeDisabledForTestsWithoutServers() throws Exception {
        assertThatThrownBy(() -> start(KafkaTest.Plain.class, H2))
                .hasStackTraceContaining("in tests, use an embedded PostgreSQL "
                        + "(docs/sql/spring.md#test-your-application)");
        start(KafkaTest.Plain.class, (disabled() + H2 + "\nspring.kafka.listener.auto-startup=false"
                + "\nkvonce.cluster.token-file=absent"
                + "\nkvonce.cluster.endpoints=" + server("HTTP")).split("\n"));
        awaitLog("kvonce.enabled=false, so duplicates are applied again");
        script.jdbc.execute("CREATE TABLE ledger (body text)");
        app.getBean(KafkaTest.Plain.class).on("a");
        assertThat(script.jdbc.queryForList("SELECT body FROM ledger", String.class)).containsExactly("a");
        assertThat(app.getBeansOfType(DeadLetters.class)).hasSize(1);
    }

    @Test
    void saysWhereAMigrationHasPutTheTables() {
        database.execute("CREATE SCHEMA app");
        SqlInbox.of(Dialect.POSTGRES, name).withSchema("app").createSchema(database.getDataSource());
        assertThatThrownBy(() -> start(RabbitTest.Plain.class, "kvonce.sql.create-schema=false")).rootCause()
                .hasMessageContainingAll("exist in schema app", "kvonce.sql.schema", "only if you need separate");
    }

    public static class Keys {
        public String of(String body) {
            return body.substring(0, 1);
        }
    }

    static class KeyedByBean extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = "@keys.of(#body)", fingerprint = "@keys.of(#body)")
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    static class WithKeys {
        @Bean
        Keys keys() {
            return new Keys();
        }
    }

    @Test
    void callsABeanForTheKey() throws Exception {
        assertThatThrownBy(() -> start(KeyedByBean.class)).hasStackTraceContaining("there is no bean named keys");
        send("a1", "a2", "b1");
        start(List.of(KeyedByBean.class, WithKeys.class));
        awaitLedger("a1", "b1");
    }

    static class DeclaredTarget {
        @Bean
        Queue deadLetters(@Value("${test.name}") String name) {
            return new Queue(name + ".dlq");
        }
    }

    @Test
    void startsWithLazyInitialization() throws Exception {
        broker.delete(target);
        send("a 1", "a 2");
        start(List.of(RabbitTest.Plain.class, DeclaredTarget.class), "spring.main.lazy-initialization=true",
                "spring.rabbitmq.username=admin", "spring.rabbitmq.password=admin");
        awaitLetters("CONFLICT");
        awaitHealth("UP");
    }

    @EnableKafka
    static class WithKafka {
    }

    @Test
    void canBeProcessedAheadOfTime(@TempDir Path output) {
        var settings = AbstractAotProcessor.Settings.builder().sourceOutput(output.resolve("sources"))
                .resourceOutput(output.resolve("resources")).classOutput(output.resolve("classes"))
                .groupId("example").artifactId("example").build();
        new ContextAotProcessor(WithKafka.class, settings) {
            @Override
            protected GenericApplicationContext prepareApplicationContext(Class<?> application) {
                var context = new AnnotationConfigApplicationContext();
                context.register(application, KvonceAutoConfiguration.class);
                return context;
            }
        }.process();
        assertThat(output.resolve("sources/io/kvonce/spring/KafkaRegistry__BeanDefinitions.java")).exists();
    }
}
