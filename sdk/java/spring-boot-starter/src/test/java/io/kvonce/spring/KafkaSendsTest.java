package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.kvonce.Declined;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceContext;
import jakarta.persistence.PreUpdate;
import jakarta.persistence.Table;
import java.lang.reflect.Proxy;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import javax.sql.DataSource;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.boot.test.context.FilteredClassLoader;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Lazy;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.core.ProducerFactory;
import org.springframework.kafka.core.RoutingKafkaTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;

/** A key commits only after Kafka has confirmed the sends of its attempt. */
class KafkaSendsTest extends WithKafkaReplies {
    KafkaSendsTest() throws Exception {
    }

    @ParameterizedTest
    @ValueSource(classes = {KafkaTest.Plain.class, InCluster.class})
    void confirmsAnUnawaitedSend(Class<?> listener) throws Exception {
        start(listener, LINGER, "kvonce.cluster.endpoints=" + server("HTTP"));
        script.action = body -> {
            reply(body);
            Thread.currentThread().interrupt(); // A method can leave this flag behind.
        };
        send("a", "b");
        awaitCount("applied", 2);
        assertThat(storedReplies()).containsExactly("a", "b");
    }

    @Test
    void confirmsTheReplyOfADeclinedMessage() throws Exception {
        start(InCluster.class, LINGER, "kvonce.cluster.endpoints=" + server("HTTP"));
        script.action = body -> {
            reply(body);
            throw new Declined("no funds");
        };
        send("a");
        awaitCount("applied", 1);
        assertThat(storedReplies()).containsExactly("a");
    }

    @Test
    void confirmsTheSendsOfHooksSeparateTransactionsAndProducers() throws Exception {
        start(List.of(KafkaTest.Plain.class, Hooks.class), LINGER);
        var separate = new TransactionTemplate(app.getBean(PlatformTransactionManager.class));
        separate.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        Map<String, Runnable> ways = Map.of(
                "hook", () -> app.publishEvent(new BeforeCommit(() -> reply("hook"))),
                "follow-up", () -> app.publishEvent(new AfterCommit(() -> reply("follow-up"))),
                "separate", () -> separate.executeWithoutResult(status -> reply("separate")),
                "producer", () -> template().execute(producer -> producer.send(replyRecord("producer"))));
        script.action = body -> ways.get(body).run();
        for (String way : ways.keySet()) {
            double applied = count("applied");
            send(way);
            awaitCount("applied", applied + 1);
            assertThat(storedReplies()).endsWith(way);
        }
    }

    @Test
    void waitsOnceForABatchOfTheInboxBean() {
        start(List.of(), LINGER);
        inTransaction(() -> {
            once("a", () -> reply("a"));
            once("b", () -> reply("b"));
            reply("after the work");
            assertThat(storedReplies()).isEmpty();
        });
        assertThat(storedReplies()).containsExactly("a", "b", "after the work");
    }

    @Entity
    @Table(name = "orders")
    static class Order {
        @Id
        int id;
        String state = "new";
        transient Runnable onUpdate;

        @PreUpdate
        void announce() {
            onUpdate.run();
        }
    }

    static class Jpa {
        @PersistenceContext
        EntityManager entities;
    }

    static class JpaSetup {
        @Bean
        LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource source) {
            var factory = new LocalContainerEntityManagerFactoryBean();
            factory.setDataSource(source);
            factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
            factory.setManagedTypes(PersistenceManagedTypes.of(Order.class.getName()));
            return factory;
        }

        @Bean
        JpaTransactionManager transactionManager(EntityManagerFactory factory) {
            return new JpaTransactionManager(factory);
        }
    }

    @Test
    void confirmsTheSendOfAnEntityThatOnlyTheCommitFlushes() {
        database.execute("CREATE TABLE orders (id int, state text)");
        start(List.of(Jpa.class, JpaSetup.class), LINGER);
        Order order = new Order();
        order.onUpdate = () -> reply(order.state);
        inTransaction(() -> {
            once("a", () -> app.getBean(Jpa.class).entities.persist(order));
            order.state = "paid";
        });
        assertThat(storedReplies()).containsExactly("paid");
    }

    @Test
    void ignoresOtherThreadsOtherTransactionsAndFailuresThatTheMethodHasCaught() throws Exception {
        start(KafkaTest.Plain.class, LINGER);
        script.action = body -> {
            assertThat(catchThrowable(() -> template().send(replies, new Object()))).hasMessageContaining("convert");
            assertThat(catchThrowable(() -> reply("x".repeat(2_000_000)))).hasMessageContaining("Send failed");
            Future<?> failed = template().execute(producer -> producer.send(replyRecord("x".repeat(2_000_000))));
            assertThat(catchThrowable(() -> failed.get(1, TimeUnit.MINUTES))).hasMessageContaining("max.request.size");
            CompletableFuture.runAsync(() -> reply("another thread")).join();
        };
        send("a");
        awaitCount("applied", 1);
        inTransaction(() -> reply("no key"));
        assertThat(script.calls).containsExactly("a");
        assertThat(storedReplies()).isEmpty();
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
    void doesNotWaitForATransactionalTemplate() throws Exception {
        start(List.of(KafkaTest.Plain.class, TransactionalTemplate.class), LINGER);
        CompletableFuture<List<String>> rowsAtConfirmation = new CompletableFuture<>();
        script.action = body -> reply(body).thenRun(
                () -> rowsAtConfirmation.complete(database.queryForList("SELECT body FROM ledger", String.class)));
        send("a");
        awaitCount("applied", 1);
        assertThat(rowsAtConfirmation).isCompletedWithValue(List.of("a"));
    }

    static class LazyUser {
        @Autowired
        @Lazy
        KafkaTemplate<Object, Object> template;
    }

    /** It stands for a test's mock, which must record no calls. */
    static class Untouchable extends RabbitTemplate {
        @Override
        public ConnectionFactory getConnectionFactory() {
            throw new AssertionError("the starter has called a mock");
        }
    }

    record MockUser(Untouchable template) { }

    static class Injected {
        @Bean
        KafkaTemplate<Object, Object> kafkaTemplate(ProducerFactory<Object, Object> factory, LazyUser cycle) {
            return new KafkaTemplate<>(factory);
        }

        @Bean
        static BeanFactoryPostProcessor mocks() {
            return beans -> beans.registerSingleton("mock", new Untouchable());
        }
    }

    @Test
    void leavesInjectedProxiesAndMocksAlone() throws Exception {
        start(List.of(KafkaTest.Plain.class, LazyUser.class, MockUser.class, Injected.class), LINGER);
        script.action = body -> app.getBean(LazyUser.class).template.send(replyRecord(body));
        send("a");
        awaitCount("applied", 1);
        assertThat(storedReplies()).containsExactly("a");
    }

    static class OwnTemplates {
        final List<String> postProcessed = new CopyOnWriteArrayList<>();
        final KafkaTemplate<String, String> field = new KafkaTemplate<>(newFactory());

        private DefaultKafkaProducerFactory<String, String> newFactory() {
            Map<String, Object> settings = Map.of("bootstrap.servers", server("KAFKA"), "linger.ms", 80_000);
            return new DefaultKafkaProducerFactory<>(settings, new StringSerializer(), new StringSerializer());
        }

        @Bean
        KafkaTemplate<String, String> kafkaTemplate() {
            var factory = newFactory();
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

    @Test
    @SuppressWarnings("unchecked")
    void watchesTheApplicationsOwnTemplates() throws Exception {
        start(List.of(KafkaTest.Plain.class, OwnTemplates.class), LINGER);
        OwnTemplates own = app.getBean(OwnTemplates.class);
        script.action = body -> {
            reply("bean");
            app.getBean("routingTemplate", KafkaTemplate.class).send(replyRecord("routing"));
            own.field.send(replies, 0, null, "field");
        };
        send("a");
        awaitCount("applied", 1);
        assertThat(storedReplies()).containsExactlyInAnyOrder("bean", "routing", "field");
        assertThat(own.postProcessed).containsExactly("KafkaProducer");
        template().getProducerFactory().reset();
        own.field.getProducerFactory().reset();
    }
}
