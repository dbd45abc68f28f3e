package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.kvonce.GiveUp;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.aopalliance.aop.Advice;
import org.aopalliance.intercept.MethodInterceptor;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.header.Header;
import org.hibernate.context.spi.CurrentTenantIdentifierResolver;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.config.SimpleRabbitListenerContainerFactory;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.listener.RecordInterceptor;
import org.springframework.transaction.annotation.Transactional;

/** A database for each tenant, behind a routing data source. */
class TenantTest extends WithBroker<KafkaBroker> {
    private final JdbcTemplate other = connect(name + "b");

    TenantTest() throws Exception {
        super(new KafkaBroker());
    }

    static class Tenants {
        static final ThreadLocal<String> CURRENT = new ThreadLocal<>();

        @Bean
        static DataSource dataSource(Environment environment) {
            String name = environment.getProperty("test.name");
            AbstractRoutingDataSource router = new AbstractRoutingDataSource() {
                @Override
                protected Object determineCurrentLookupKey() {
                    return CURRENT.get();
                }
            };
            DataSource first = connect(name).getDataSource();
            router.setTargetDataSources(Map.of("a", first, "b", connect(name + "b").getDataSource()));
            if (!environment.containsProperty("test.strict")) {
                router.setDefaultTargetDataSource(first);
            }
            router.afterPropertiesSet();
            return environment.getProperty("test.nested", Boolean.class, false) ? new Outer(router) : router;
        }
    }

    /** A router in front of the one that selects the tenant. */
    static class Outer extends AbstractRoutingDataSource {
        Outer(DataSource inner) {
            setTargetDataSources(Map.of("primary", inner));
        }

        @Override
        protected Object determineCurrentLookupKey() {
            return "primary";
        }
    }

    @BeforeEach
    void createOther() {
        connect("postgres").execute("CREATE DATABASE " + name + "b");
        other.execute("CREATE TABLE ledger (body text)");
    }

    @AfterEach
    void dropOther() {
        connect("postgres").execute("DROP DATABASE " + name + "b WITH (FORCE)");
    }

    static class Service extends Scripted {
        @Transactional
        public void annotated(String body) throws Exception {
            script.run(body);
        }

        @Transactional(readOnly = true)
        public void read(JdbcTemplate database) {
            database.execute("SELECT 1");
        }

        public void plain(String body) throws Exception {
            script.run(body);
        }
    }

    static class SelectsLate {
        @Autowired
        Service service;

        @KafkaListener(id = "${test.name}", topics = "${test.name}")
        @Once(consumer = "${test.name}", key = "#body")
        @Transactional
        public void on(String body) {
            Tenants.CURRENT.set(body.substring(0, 1));
            catchThrowable(body.endsWith("plain") ? () -> service.plain(body) : () -> service.annotated(body));
            Tenants.CURRENT.remove();
        }
    }

    @ParameterizedTest
    @CsvSource({"annotated, Service.annotated, true", "plain, a JDBC statement, false"})
    void stopsIfTheListenerSelectsAnotherTenant(String method, String participant, boolean nested) throws Exception {
        send("a " + method, "b " + method);
        start(List.of(SelectsLate.class, Service.class, Tenants.class), "test.nested=" + nested);
        awaitLog(participant + " is meant for another tenant");
        awaitHealth("DOWN");
        awaitLedger("a " + method);
    }

    static class ReadsReplica {
        @Autowired
        Service service;
        @Autowired
        JdbcTemplate database;

        @KafkaListener(id = "${test.name}", topics = "${test.name}")
        @Once(consumer = "${test.name}", key = "#body")
        @Transactional
        public void on(String body) throws Exception {
            Tenants.CURRENT.set("b");
            service.read(database);
            database.execute("SELECT 1");
            Tenants.CURRENT.set(body);
            service.annotated(body);
        }
    }

    @Test
    void stopsOnlyIfAWritingServiceSwitchesAnInnerRouter() throws Exception {
        send("a", "b");
        start(List.of(ReadsReplica.class, Service.class, Tenants.class), "test.nested=true");
        awaitLog("Service.annotated is meant for another tenant");
        awaitLog("a JDBC statement selects another data source");
        awaitLog("Service.read selects another data source");
        awaitHealth("DOWN");
        awaitLedger("a");
    }

    static class Resolver implements CurrentTenantIdentifierResolver<String> {
        @Override
        public String resolveCurrentTenantIdentifier() {
            return String.valueOf(Tenants.CURRENT.get());
        }

        @Override
        public boolean validateExistingCurrentSessions() {
            return false;
        }
    }

    @Test
    void stopsIfTheListenerSelectsAHibernateTenant() throws Exception {
        send("b");
        start(List.of(SelectsLate.class, Service.class, Resolver.class), "spring.autoconfigure.exclude=");
        awaitLog("Service.annotated is meant for another tenant");
        awaitLedger();
    }

    static class Recipe {
        @Bean
        RecordInterceptor<Object, Object> tenantInterceptor() {
            return new RecordInterceptor<>() {
                @Override
                public ConsumerRecord<Object, Object> intercept(ConsumerRecord<Object, Object> record,
                        Consumer<Object, Object> consumer) {
                    Header tenant = record.headers().lastHeader("tenant");
                    Tenants.CURRENT.set(tenant == null ? null : new String(tenant.value(), UTF_8));
                    return record;
                }

                @Override
                public void afterRecord(ConsumerRecord<Object, Object> record, Consumer<Object, Object> consumer) {
                    Tenants.CURRENT.remove();
                }
            };
        }
    }

    @Test
    void stopsIfTheListenerClearsTheTenantThatItsEventListenersNeed() throws Exception {
        start(List.of(SelectsLate.class, Service.class, Tenants.class, Recipe.class, ServiceLayerTest.Accounts.class));
        script.action = app::publishEvent;
        sendTo("b", "b");
        awaitLog("clears or changes the tenant before the commit, so its event listeners");
        awaitHealth("DOWN");
        assertThat(other.queryForList("SELECT body FROM ledger")).isEmpty();
    }

    static class RabbitRecipe {
        @Bean
        static BeanPostProcessor tenantAdvice() {
            MethodInterceptor selectTenant = call -> {
                if (call.getArguments()[1] instanceof Message message) { // Otherwise it is a batch.
                    Tenants.CURRENT.set(message.getMessageProperties().getHeader("tenant"));
                }
                try {
                    return call.proceed();
                } finally {
                    Tenants.CURRENT.remove();
                }
            };
            return new BeanPostProcessor() {
                @Override
                public Object postProcessAfterInitialization(Object bean, String name) {
                    if (bean instanceof SimpleRabbitListenerContainerFactory factory) { // Keep its existing advice.
                        Advice[] chain = Objects.requireNonNullElse(factory.getAdviceChain(), new Advice[0]);
                        factory.setAdviceChain(Stream.concat(Stream.of(selectTenant), Stream.of(chain))
                                .toArray(Advice[]::new));
                    }
                    return bean;
                }
            };
        }
    }

    @Test
    void selectsTheTenantInRabbitsAdviceChain() throws Exception {
        try (RabbitBroker rabbit = new RabbitBroker()) {
            rabbit.create(name);
            rabbit.create(name + rabbit.suffix());
            script.fail("1", new GiveUp("not yet"));
            rabbit.send(name, new byte[] {'1'}, Map.of("tenant", "b"));
            start(List.of(RabbitTest.Plain.class, Tenants.class, RabbitRecipe.class),
                    "spring.rabbitmq.listener.simple.retry.enabled=true");
            awaitLog("replace the container's retry interceptor");
            awaitCount("dead_lettered", 1);
            script.repair();
            assertThat(replay()).isEqualTo(Map.of("applied", 1L));
            assertThat(other.queryForList("SELECT body FROM ledger", String.class)).containsExactly("1");
        }
    }

    static class Versioned extends Scripted {
        @KafkaListener(id = "${test.name}", topics = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY, entity = "'account'", sequence = KEY)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    private void sendTo(String tenant, String body) throws Exception {
        broker.send(name, body.getBytes(UTF_8), Map.of("tenant", tenant));
    }

    @Test
    void keepsKeysReplaysAndCleanupInEachTenantsDatabase() throws Exception {
        List<Class<?>> beans = List.of(Versioned.class, Tenants.class, Recipe.class);
        script.fail("2", new GiveUp("not yet"));
        sendTo("a", "1");
        sendTo("b", "1");
        sendTo("b", "1");
        sendTo("b", "2");
        start(beans, "test.strict=true", "test.nested=true", "kvonce.sql.cleanup-interval=1s");
        awaitLetters("HANDLER_FAILED");
        String pinned = "SELECT id FROM kvonce_inbox_entities WHERE expires_at >= 1::bigint << 62";
        assertThat(other.queryForList(pinned)).hasSize(1);
        assertThat(database.queryForList(pinned)).isEmpty();
        script.repair();
        assertThat(replay()).isEqualTo(Map.of("applied", 1L));
        assertThat(other.queryForList("SELECT body FROM ledger", String.class)).containsExactly("1", "2");
        awaitLedger("1");
        for (JdbcTemplate tenant : List.of(database, other)) {
            assertThat(tenant.update("UPDATE kvonce_inbox_messages SET expires_at = 1")).isPositive();
            eventually(() -> assertThat(tenant.queryForList("SELECT id FROM kvonce_inbox_messages")).isEmpty());
        }
    }
}
