package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.kvonce.Dialect;
import io.kvonce.Event;
import io.kvonce.SqlInbox;
import io.kvonce.SqlOutbox;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.connection.SimpleRoutingConnectionFactory;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

class OutboxTenantTest extends OutboxServers {
    private static final ThreadLocal<String> TENANT = new ThreadLocal<>();

    @BeforeEach
    void createSecondDatabase() {
        connect("postgres").execute("CREATE DATABASE " + name + "_b");
    }

    @AfterEach
    void dropSecondDatabase() {
        TENANT.remove();
        if (app != null) {
            app.close();
        }
        connect("postgres").execute("DROP DATABASE " + name + "_b WITH (FORCE)");
    }

    private static DataSource source(String database, String parameters) {
        return new DriverManagerDataSource(url(database) + parameters);
    }

    static class Tenants {
        @Bean
        DataSource dataSource(@Value("${test.name}") String name) {
            DataSource unlisted = source(name, "&currentSchema=unlisted");
            AbstractRoutingDataSource router = new AbstractRoutingDataSource() {
                @Override
                protected Object determineCurrentLookupKey() {
                    return TENANT.get();
                }

                @Override
                protected DataSource determineTargetDataSource() {
                    return "unlisted".equals(TENANT.get()) ? unlisted : super.determineTargetDataSource();
                }
            };
            router.setTargetDataSources(Map.of("a", source(name, ""), "b", source(name + "_b", ""),
                    "replica", source(name, "&options=-c%20default_transaction_read_only=on"),
                    "empty", source(name, "&currentSchema=empty")));
            router.afterPropertiesSet();
            return new LazyConnectionDataSourceProxy(router);
        }
    }

    private void commitAs(String tenant, String key) {
        TENANT.set(tenant);
        commit(event(key));
        TENANT.remove();
    }

    @Test
    void everyTenantHasARelayAfterARestart(CapturedOutput log) throws Exception {
        database.execute("CREATE SCHEMA unlisted; CREATE SCHEMA empty");
        for (DataSource each : List.of(source(name, ""), source(name + "_b", ""),
                source(name, "&currentSchema=unlisted"))) {
            SqlOutbox.of(Dialect.POSTGRES, name).createSchema(each);
        }
        startOutbox("rabbitmq", List.of(Tenants.class), WRITER_ONLY, "kvonce.sql.create-schema=false");
        commitAs("a", "a1");
        commitAs("b", "b1");
        assertThatThrownBy(() -> commitAs("empty", "lost")).hasMessageContaining("kvonce.sql.create-schema=true");
        assertThatThrownBy(() -> commitAs("unlisted", "stranded")).hasMessageContaining("no relay would find");
        assertThat(waiting()).containsExactly("a1");
        assertThat(column(connect(name + "_b"), "event_key")).containsExactly("b1");
        app.close();

        try (RabbitBroker rabbit = new RabbitBroker()) {
            rabbit.channel.queueDeclare(name, true, false, false, Map.of());
            int logged = log.getAll().length();
            startOutbox("rabbitmq", List.of(Tenants.class), "kvonce.sql.create-schema=false",
                    "kvonce.outbox.poll-interval=500ms");
            eventually(() -> assertThat(rabbit.channel.messageCount(name)).isGreaterThanOrEqualTo(2));
            commitAs("unlisted", "u1");
            database.execute("SET search_path = empty; " + SqlOutbox.of(Dialect.POSTGRES, name).schema());
            commitAs("empty", "e1");
            for (String schema : List.of("public", "unlisted", "empty")) {
                eventually(() -> assertThat(database.queryForList("SELECT 1 FROM " + schema + ".kvonce_outbox_events"))
                        .isEmpty());
            }
            eventually(() -> assertThat(column(connect(name + "_b"), "event_key")).isEmpty());
            app.close();
            assertThat(rabbit.read(name)).map(stored -> new String(stored.body(), UTF_8))
                    .containsOnly("a1", "b1", "u1", "e1");
            assertThat(log.getAll().substring(logged)).containsOnlyOnce("waiting for the target replica")
                    .containsOnlyOnce("waiting for the target empty").containsOnlyOnce("does not list the target");
            rabbit.delete(name);
        }
    }

    /** Like Hibernate's connection provider, it chooses a database without telling the starter. */
    static class HiddenRouter {
        @Bean
        DataSource dataSource(@Value("${test.name}") String name) {
            return new DelegatingDataSource(source(name, "")) {
                @Override
                public Connection getConnection() throws SQLException {
                    return source(TENANT.get() == null ? name : name + "_b", "").getConnection();
                }
            };
        }
    }

    @Test
    void noticesAConnectionToADatabaseThatItCannotReach() {
        SqlInbox.of(Dialect.POSTGRES, name).createSchema(source(name + "_b", ""));
        SqlOutbox.of(Dialect.POSTGRES, name).createSchema(source(name + "_b", ""));
        startOutbox("kafka", List.of(HiddenRouter.class), WRITER_ONLY);
        assertThatThrownBy(() -> commitAs("b", "stranded")).hasMessageContaining("but its relay reads " + name + ";");
        transact(() -> app.getBean(Inbox.class).once(name, "a", new byte[0], () -> { }));
        awaitLog("where nothing deletes the expired ones");
    }

    @Test
    void leavesChannelsForOtherPublishers() throws Exception {
        try (RabbitBroker rabbit = new RabbitBroker()) {
            rabbit.channel.queueDeclare(name, true, false, false, Map.of());
            startOutbox("rabbitmq", List.of(), "spring.rabbitmq.requested-channel-max=4");
            transact(() -> IntStream.range(0, 50).forEach(i -> outbox().add(Event.of("k" + i, name, "body"))));
            eventually(() -> assertThat(waiting()).isEmpty());
            var shared = app.getBean(ConnectionFactory.class).getPublisherConnectionFactory().createConnection();
            assertThat(shared.getDelegate().createChannel()).isNotNull();
            rabbit.delete(name);
        }
    }

    static class VirtualHosts {
        @Bean
        SimpleRoutingConnectionFactory connections() {
            SimpleRoutingConnectionFactory router = new SimpleRoutingConnectionFactory();
            CachingConnectionFactory target = new CachingConnectionFactory();
            target.setAddresses(server("RABBITMQ"));
            router.setDefaultTargetConnectionFactory(target);
            return router;
        }
    }

    @Test
    void rejectsARoutingConnectionFactory() {
        assertThatThrownBy(() -> startOutbox("rabbitmq", List.of(VirtualHosts.class)))
                .hasStackTraceContaining("would send all events to its default target");
    }

    static class TwoManagers {
        @Bean
        JdbcTransactionManager transactionManager(DataSource source) {
            return new JdbcTransactionManager(source);
        }

        @Bean
        JdbcTransactionManager reports(@Value("${test.name}") String name) {
            return new JdbcTransactionManager(source(name + "_b", ""));
        }
    }

    @Test
    void rejectsADatabaseThatNoRelayReads() {
        assertThatThrownBy(() -> startOutbox("kafka", List.of(TwoManagers.class), WRITER_ONLY))
                .hasStackTraceContaining("name the manager in kvonce.outbox.transaction-manager");
        startOutbox("kafka", List.of(TwoManagers.class), WRITER_ONLY,
                "kvonce.outbox.transaction-manager=transactionManager");
        TransactionTemplate reports = new TransactionTemplate(app.getBean("reports", JdbcTransactionManager.class));
        assertThatThrownBy(() -> reports.executeWithoutResult(status -> outbox().add(event("stranded"))))
                .hasMessageContaining("a database that no relay reads");
        commit(event("kept"));
        assertThat(waiting()).containsExactly("kept");
    }
}
