package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.lang.reflect.Proxy;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.regex.Pattern;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.test.context.FilteredClassLoader;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.core.ProducerFactory;
import org.springframework.kafka.core.RoutingKafkaTemplate;
import org.springframework.kafka.support.ProducerListener;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;

/** The warning about a method that returns before Kafka has confirmed its send. */
class UnfinishedSendsTest extends WithBroker<KafkaBroker> {
    private static final String WARNING = "returns before Kafka has confirmed";
    /** With this setting, only a flush finishes a send. */
    private static final String LINGER = "spring.kafka.producer.properties.linger.ms=80000";

    private final String replies = name + "-replies";

    UnfinishedSendsTest() throws Exception {
        super(new KafkaBroker());
    }

    @BeforeEach
    void createReplyTopic() throws Exception {
        broker.create(replies);
    }

    @SuppressWarnings("unchecked")
    private KafkaTemplate<Object, Object> template() {
        return app.getBean("kafkaTemplate", KafkaTemplate.class);
    }

    static class InCluster extends Scripted {
        @KafkaListener(id = "${test.name}", topics = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY, store = Once.Store.CLUSTER)
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    @ParameterizedTest
    @ValueSource(classes = {KafkaTest.Plain.class, InCluster.class})
    void warnsOnceAndDoesNotWait(Class<?> listener, CapturedOutput log) throws Exception {
        start(listener, LINGER, "kvonce.cluster.endpoints=" + server("HTTP"));
        script.action = body -> template().send(replies, 0, null, body);
        send("a", "b");
        awaitCount("applied", 2);
        assertThat(broker.read(replies)).isEmpty();
        assertThat(log.getAll().lines()).filteredOn(line -> line.contains(WARNING)).singleElement().asString()
                .contains("WARN", listener.getSimpleName() + ".on", "send(...).join()", "Outbox");
        template().flush();
        assertThat(broker.read(replies)).hasSize(2);
    }

    @Test
    void acceptsAnAwaitedSendAndKeepsTheProducerListener(CapturedOutput log) throws Exception {
        start(KafkaTest.Plain.class);
        // Kafka's own future stays unfinished while this listener runs, although join has returned.
        Semaphore applied = new Semaphore(0);
        List<Object> confirmed = new CopyOnWriteArrayList<>();
        template().setProducerListener(new ProducerListener<>() {
            @Override
            public void onSuccess(ProducerRecord<Object, Object> record, RecordMetadata metadata) {
                applied.acquireUninterruptibly();
                confirmed.add(record.value());
            }
        });
        script.action = body -> template().send(replies, body).join();
        send("a");
        awaitCount("applied", 1);
        applied.release();
        eventually(() -> assertThat(confirmed).containsExactly("a"));
        assertThat(log.getAll()).doesNotContain(WARNING);
    }

    @Test
    void ignoresFlushedAndRejectedSendsAndThoseOfOtherThreads(CapturedOutput log) throws Exception {
        start(KafkaTest.Plain.class, LINGER);
        script.action = body -> {
            template().send(replies, body);
            template().flush();
            assertThat(catchThrowable(() -> template().send(replies, new Object()))).hasMessageContaining("convert");
            Thread other = new Thread(() -> template().send(replies, "outside the listener"));
            other.start();
            other.join();
        };
        send("a");
        awaitCount("applied", 1);
        assertThat(log.getAll()).doesNotContain(WARNING);
    }

    record BeforeCommit(Runnable work) { }

    record AfterCommit(Runnable work) { }

    static class Hooks {
        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        public void before(BeforeCommit event) {
            event.work().run();
        }

        @TransactionalEventListener
        public void after(AfterCommit event) {
            event.work().run();
        }
    }

    @Test
    void warnsOfASendBetweenTheMethodAndTheCommit(CapturedOutput log) throws Exception {
        start(List.of(KafkaTest.Plain.class, Hooks.class), LINGER);
        script.action = body -> app.publishEvent(new BeforeCommit(() -> template().send(replies, body)));
        send("a");
        awaitCount("applied", 1);
        assertThat(log.getAll()).containsOnlyOnce(WARNING);
        template().flush();
    }

    @Test
    void leavesASendAfterTheCommitToItsOwnWarning(CapturedOutput log) throws Exception {
        start(List.of(KafkaTest.Plain.class, Hooks.class), LINGER);
        script.action = body -> app.publishEvent(new AfterCommit(() -> template().send(replies, body)));
        send("a");
        awaitCount("applied", 1);
        assertThat(log.getAll()).doesNotContain(WARNING);
        template().flush();
    }

    @Test
    void ignoresDeadLetters(CapturedOutput log) throws Exception {
        start(KafkaTest.Plain.class);
        script.fail("a", new IllegalStateException("always fails"));
        send("a", "b");
        awaitCount("dead_lettered", 1);
        awaitCount("applied", 1);
        assertThat(log.getAll()).doesNotContain(WARNING);
    }

    @Test
    void leavesProducersAloneIfTheStarterIsDisabled() {
        start(KafkaTest.Plain.class, "kvonce.enabled=false");
        assertThat(template().getProducerFactory().getPostProcessors()).isEmpty();
    }

    @Test
    @SuppressWarnings("unchecked")
    void decoratesAProducerWhoseClassLoaderLacksSpring() {
        start(KafkaTest.Plain.class);
        var producer = (Producer<Object, Object>) Proxy.newProxyInstance(new FilteredClassLoader("org.springframework"),
                new Class<?>[] {Producer.class}, (proxy, method, arguments) -> Map.of());
        var decorator = template().getProducerFactory().getPostProcessors().get(0);
        assertThat(decorator.apply(producer).metrics()).isEmpty();
    }

    static class TransactionalTemplate {
        @Bean
        KafkaTemplate<Object, Object> kafkaTemplate(ProducerFactory<Object, Object> factory) {
            return new KafkaTemplate<>(factory, Map.of("transactional.id", UUID.randomUUID().toString()));
        }
    }

    @Test
    void leavesATransactionalTemplateToItsOwnWarning(CapturedOutput log) throws Exception {
        start(List.of(KafkaTest.Plain.class, TransactionalTemplate.class), LINGER);
        script.action = body -> template().send(replies, body);
        send("a");
        awaitCount("applied", 1);
        assertThat(log.getAll()).contains("the commit of a transactional KafkaTemplate").doesNotContain(WARNING);
    }

    static class OwnTemplates {
        final List<String> postProcessed = new CopyOnWriteArrayList<>();

        @Bean
        KafkaTemplate<String, String> kafkaTemplate() {
            Map<String, Object> settings = Map.of("bootstrap.servers", server("KAFKA"), "linger.ms", 80_000);
            var factory = new DefaultKafkaProducerFactory<>(settings, new StringSerializer(), new StringSerializer());
            factory.addPostProcessor(producer -> {
                postProcessed.add(producer.getClass().getSimpleName());
                return producer;
            });
            return new KafkaTemplate<>(factory);
        }

        /** Its getProducerFactory throws an exception. */
        @Bean
        RoutingKafkaTemplate routingTemplate(ProducerFactory<Object, Object> factory) {
            return new RoutingKafkaTemplate(Map.of(Pattern.compile(".*"), factory));
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"kafkaTemplate", "routingTemplate"})
    @SuppressWarnings("unchecked")
    void watchesTheApplicationsOwnTemplates(String bean, CapturedOutput log) throws Exception {
        start(List.of(KafkaTest.Plain.class, OwnTemplates.class), LINGER);
        script.action = body -> app.getBean(bean, KafkaTemplate.class).send(replies, body);
        send("a");
        awaitCount("applied", 1);
        assertThat(log.getAll()).contains(WARNING);
        template().flush();
        template().getProducerFactory().reset();
        assertThat(app.getBean(OwnTemplates.class).postProcessed).containsExactly("KafkaProducer");
    }
}
