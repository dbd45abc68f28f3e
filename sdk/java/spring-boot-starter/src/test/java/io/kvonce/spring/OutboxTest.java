package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.kvonce.Event;
import io.kvonce.KvonceException;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.tracing.otel.bridge.OtelCurrentTraceContext;
import io.micrometer.tracing.otel.bridge.OtelPropagator;
import io.micrometer.tracing.otel.bridge.OtelTracer;
import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.api.baggage.Baggage;
import io.opentelemetry.api.baggage.propagation.W3CBaggagePropagator;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.TraceFlags;
import io.opentelemetry.api.trace.TraceState;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import io.opentelemetry.context.Context;
import io.opentelemetry.context.propagation.ContextPropagators;
import io.opentelemetry.context.propagation.TextMapPropagator;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.PreUpdate;
import jakarta.persistence.Transient;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.FilteredClassLoader;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.EventListener;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

class OutboxTest extends OutboxServers {
    private static final String REMEDY = "@TransactionalEventListener(phase = BEFORE_COMMIT)";

    record After(Runnable work) {
    }

    record Before(Runnable work) {
    }

    static class Service {
        @Autowired
        Outbox outbox;

        @TransactionalEventListener
        public void on(After event) {
            event.work().run();
        }

        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        public void on(Before event) {
            event.work().run();
        }

        @Transactional(propagation = Propagation.MANDATORY)
        public void join(Event event) {
            outbox.add(event);
        }

        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public void separately(Event event) {
            outbox.add(event);
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void acceptsOnlyATransactionThatCanStillCommit(boolean autoCommit, CapturedOutput log) {
        startOutbox("kafka", List.of(Service.class), WRITER_ONLY, "spring.datasource.hikari.auto-commit=" + autoCommit);
        Service service = app.getBean(Service.class);
        for (Runnable late : List.<Runnable>of(() -> outbox().add(event("late")), () -> service.join(event("late")))) {
            int logged = log.getAll().length();
            transact(() -> app.publishEvent(new After(late)));
            assertThat(log.getAll().substring(logged)).contains("ERROR", REMEDY);
            assertThatThrownBy(() -> transact(() ->
                    TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                        @Override
                        public void afterCommit() {
                            late.run();
                        }
                    }))).hasMessageContaining(REMEDY);
        }
        assertThatThrownBy(() -> outbox().add(event("none"))).hasMessageContaining("@Transactional method");
        TransactionTemplate readOnly = transactions();
        readOnly.setReadOnly(true);
        assertThatThrownBy(() -> readOnly.executeWithoutResult(status -> outbox().add(event("read"))))
                .hasMessageContaining("remove readOnly");

        transact(() -> app.publishEvent(new Before(() -> service.join(event("before")))));
        transact(() -> app.publishEvent(new After(() -> service.separately(event("separate")))));
        assertThat(waiting()).containsExactly("before", "separate");
    }

    @Test
    void aCaughtFailureStillRollsBack() {
        startOutbox("kafka", List.of(Service.class), WRITER_ONLY, "kvonce.outbox.max-event-bytes=100");
        Runnable swallow = () -> {
            script.jdbc.update("INSERT INTO ledger (body) VALUES ('without its event')");
            assertThat(catchThrowable(() -> outbox().add(Event.of("k", name, new byte[100]))))
                    .hasMessageContaining("kvonce.outbox.max-event-bytes");
        };
        assertThatThrownBy(() -> transact(swallow)).isInstanceOf(UnexpectedRollbackException.class);
        Throwable late = catchThrowable(() -> transact(() -> app.publishEvent(new Before(swallow))));
        assertThat(database.queryForList("SELECT body FROM ledger")).isEmpty();
        assertThat(late).hasMessageContaining("rollback-only");
    }

    @Entity(name = "wallet")
    static class Wallet {
        @Id
        int id;
        int balance;
        @Transient
        Runnable beforeUpdate = () -> { };

        @PreUpdate
        void callback() {
            beforeUpdate.run();
        }
    }

    static class Jpa {
        @Bean
        LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource source) {
            var factory = new LocalContainerEntityManagerFactoryBean();
            factory.setDataSource(source);
            factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
            factory.setManagedTypes(PersistenceManagedTypes.of(Wallet.class.getName()));
            return factory;
        }

        @Bean
        JpaTransactionManager transactionManager(EntityManagerFactory factory) {
            return new JpaTransactionManager(factory);
        }
    }

    @Test
    void withJpaAnOrderedEventFollowsTheUpdate(CapturedOutput log) {
        database.execute("CREATE TABLE wallet (id int PRIMARY KEY, balance int); INSERT INTO wallet VALUES (1, 0)");
        startOutbox("kafka", List.of(Jpa.class), WRITER_ONLY);
        EntityManager entities =
                SharedEntityManagerCreator.createSharedEntityManager(app.getBean(EntityManagerFactory.class));
        Consumer<Consumer<Wallet>> change = then -> transact(() -> {
            Wallet wallet = entities.find(Wallet.class, 1);
            wallet.balance++;
            then.accept(wallet);
        });
        String unlocked = "SELECT id FROM wallet FOR UPDATE SKIP LOCKED";
        change.accept(wallet -> {
            outbox().add(event("unordered"));
            assertThat(database.queryForList(unlocked)).hasSize(1);
            outbox().add(event("ordered").withOrderKey("1"));
            assertThat(database.queryForList(unlocked)).isEmpty();
        });
        assertThat(log.getAll()).doesNotContain("JPA callback");

        change.accept(wallet -> wallet.beforeUpdate = () -> outbox().add(event("callback").withOrderKey("1")));
        assertThat(log.getAll()).contains("JPA callback");
        assertThat(waiting()).containsExactly("unordered", "ordered", "callback");

        assertThatThrownBy(() -> change.accept(wallet ->
                wallet.beforeUpdate = () -> catchThrowable(() -> outbox().add(event(" invalid")))))
                .isInstanceOf(RuntimeException.class);
        assertThat(database.queryForObject("SELECT balance FROM wallet", Integer.class)).isEqualTo(2);
    }

    static class Tracing {
        private final Tracer otel = OpenTelemetry.noop().getTracer("test");

        @Bean
        OtelTracer tracer() {
            return new OtelTracer(otel, new OtelCurrentTraceContext(), event -> { });
        }

        @Bean
        OtelPropagator propagator() {
            return new OtelPropagator(ContextPropagators.create(TextMapPropagator.composite(
                    W3CTraceContextPropagator.getInstance(), W3CBaggagePropagator.getInstance())), otel);
        }
    }

    private String storedHeaders(String baggage, Map<String, String> own) {
        Span span = Span.wrap(
                SpanContext.create("a".repeat(32), "b".repeat(16), TraceFlags.getSampled(), TraceState.getDefault()));
        Context.root().with(span).with(Baggage.builder().put("user", baggage).build())
                .wrap(() -> commit(event("k").withHeaders(own))).run();
        return database.queryForObject("DELETE FROM kvonce_outbox_events RETURNING headers", String.class);
    }

    @Test
    void carriesAsMuchOfTheTraceAsFits() {
        startOutbox("kafka", List.of(Tracing.class), WRITER_ONLY);
        String parent = "00-" + "a".repeat(32) + "-" + "b".repeat(16) + "-01";
        assertThat(storedHeaders("alice", Map.of())).contains(parent, "user=alice");
        assertThat(storedHeaders("x".repeat(4000), Map.of("own", "y".repeat(5000))))
                .contains(parent, "own").doesNotContain("user=");
        assertThat(storedHeaders("alice", Map.of("Baggage", "mine=1")))
                .contains(parent, "mine").doesNotContain("user=");
        assertThat(storedHeaders("alice", Map.of("baggage", "z".repeat(8180)))).contains("zz").doesNotContain(parent);
        assertThat(storedHeaders("alice", Map.of("Traceparent", "mine"))).isEqualTo("{\"Traceparent\":\"mine\"}");
        commit(event("untraced"));
        assertThat(column(database, "headers")).containsExactly("{}");
    }

    static class Recorder {
        final List<String> keys = new ArrayList<>();

        @EventListener
        void on(Event event) {
            keys.add(event.key());
        }
    }

    @Test
    void whenDisabledItChecksAndReportsEventsOnH2(CapturedOutput log) {
        startOutbox("kafka", List.of(Recorder.class), "kvonce.enabled=false",
                "spring.datasource.url=jdbc:h2:mem:" + name);
        commit(event("a"), event("b"));
        assertThatThrownBy(() -> outbox().add(event("c"))).hasMessageContaining("needs a database transaction");
        assertThatThrownBy(() -> commit(event("line\nbreak"))).hasMessageContaining("control character");
        assertThat(app.getBean(Recorder.class).keys).containsExactly("a", "b");
        assertThat(log.getAll()).containsOnlyOnce("it stores no events");
    }

    @Test
    void whenDisabledItStoresEventsButDoesNotConnectAtStartup() {
        startOutbox("kafka", List.of(Recorder.class), "kvonce.enabled=false");
        assertThat(app.getBean(DataSource.class)).extracting("hikariPoolMXBean").isNull();
        commit(event("a"));
        assertThat(waiting()).containsExactly("a");
        assertThat(app.getBean(Recorder.class).keys).containsExactly("a");
        assertThat(app.getBean(OutboxRelays.class).isRunning()).isFalse();
    }

    @Test
    void mistakesFailTheStartupWithARemedy() {
        assertThatThrownBy(() -> start(List.of(), "kvonce.outbox.name=a"))
                .hasStackTraceContaining("set kvonce.outbox.broker");
        assertThatThrownBy(() -> start(List.of(), "kvonce.outbox.broker=kafka"))
                .hasStackTraceContaining("set kvonce.outbox.name");
        assertThatThrownBy(() -> startOutbox("kafka", List.of(), "kvonce.sql.create-schema=false"))
                .hasCauseInstanceOf(KvonceException.class).hasStackTraceContaining("kvonce.sql.create-schema=true");
        assertThatThrownBy(() -> startOutbox("kafka", List.of(), "spring.datasource.url=jdbc:h2:mem:" + name))
                .hasStackTraceContaining("in tests, use an embedded PostgreSQL");
        new ApplicationContextRunner().withConfiguration(AutoConfigurations.of(OutboxAutoConfiguration.class))
                .withClassLoader(new FilteredClassLoader("org.springframework.amqp"))
                .withBean(JdbcTransactionManager.class, () -> new JdbcTransactionManager(database.getDataSource()))
                .withPropertyValues("kvonce.outbox.name=a", "kvonce.outbox.broker=rabbitmq")
                .run(context -> assertThat(context).getFailure()
                        .hasStackTraceContaining("needs its library; add spring-boot-starter-rabbitmq"));
    }

    @Test
    void startsAfterLazyMigrationsInTheNamedSchemaAndMeasuresTheBacklog() {
        database.execute("CREATE SCHEMA app");
        startOutbox("kafka", List.of(), WRITER_ONLY, "kvonce.sql.create-schema=false",
                "spring.main.lazy-initialization=true", "spring.sql.init.mode=always",
                "spring.sql.init.schema-locations=classpath:io/kvonce/sql/outbox/postgres.sql");
        commit(event("public"));
        app.close();

        startOutbox("kafka", List.of(Recorder.class), WRITER_ONLY, "kvonce.sql.schema=app");
        commit(event("a"), event("b"));
        assertThat(app.getBean(Recorder.class).keys).as("application events outside tests").isEmpty();
        database.update("UPDATE app.kvonce_outbox_events SET created_at = created_at - 3600000");
        assertThat(waiting()).containsExactly("public");
        app.stop();
        app.start(); // The status is read at once, instead of after 10 seconds.
        MeterRegistry meters = app.getBean(MeterRegistry.class);
        eventually(() -> {
            assertThat(meters.get("kvonce.outbox.events").tag("outbox", name).gauge().value()).isEqualTo(2);
            assertThat(meters.get("kvonce.outbox.oldest.age").gauge().value()).isBetween(3600.0, 7200.0);
        });
    }
}
