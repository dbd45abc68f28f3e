package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.impl.LongStringHelper;
import io.kvonce.Dialect;
import io.kvonce.GiveUp;
import io.kvonce.Message;
import io.kvonce.SqlInbox;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceContext;
import jakarta.persistence.PostPersist;
import java.net.SocketTimeoutException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.aspectj.lang.ProceedingJoinPoint;
import org.aspectj.lang.annotation.Around;
import org.aspectj.lang.annotation.Aspect;
import org.junit.jupiter.api.Test;
import org.slf4j.MDC;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.DefaultJpaDialect;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

class SqlModeTest extends WithBroker<RabbitBroker> {
    SqlModeTest() throws Exception {
        super(new RabbitBroker());
    }

    @Test
    void rollsBackTheKeyWithTheChanges() throws Exception {
        script.action = body -> TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
        send("a");
        start(RabbitTest.Plain.class);
        awaitLetters("HANDLER_FAILED");
        assertThat(database.queryForList("SELECT id FROM kvonce_inbox_messages")).isEmpty();
        assertThat(new TransactionTemplate(app.getBean(PlatformTransactionManager.class))).satisfies(outer ->
                assertThatThrownBy(() -> outer.execute(status -> replay())).hasMessageContaining("already open"));
        app.close();
        script.repair();
        start(RabbitTest.Plain.class, "kvonce.replay=" + name);
        awaitLedger("a");
    }

    @Test
    void keepsKeysInTheConfiguredSchema() throws Exception {
        database.execute("CREATE SCHEMA shared");
        start(RabbitTest.Plain.class, "kvonce.sql.schema=shared");
        send("a");
        awaitLedger("a");
        assertThat(database.queryForList("SELECT id FROM shared.kvonce_inbox_messages")).hasSize(1);
        app.close();
        assertThatThrownBy(() -> start(RabbitTest.Plain.class, "kvonce.sql.schema=public"))
                .hasStackTraceContaining("has keys in schema shared");
    }

    @Test
    void skipsAnImportedKey() throws Exception {
        start(RabbitTest.Plain.class);
        SqlInbox.of(Dialect.POSTGRES, name).importKeys(database.getDataSource(), List.of("a"));
        send("a");
        awaitCount("duplicate", 1);
        assertThat(script.calls).isEmpty();
    }

    @Test
    void limitsTheWaitForALockedKey() throws Exception {
        start(RabbitTest.Plain.class, "kvonce.sql.claim-timeout=1s", "kvonce.retry.max-attempts=1");
        try (Connection other = database.getDataSource().getConnection()) {
            other.setAutoCommit(false);
            SqlInbox.of(Dialect.POSTGRES, name).once(other, Message.of("a").withBody("a"), connection -> { });
            send("a");
            awaitLog("IN_PROGRESS");
            other.commit();
        }
        awaitCount("duplicate", 1);
        assertThat(script.calls).isEmpty();
    }

    @Test
    void deadLettersAMessageThatAlwaysTimesOut() throws Exception {
        script.fail("a", new SocketTimeoutException());
        send("a");
        start(RabbitTest.Plain.class, "kvonce.retry.max-outage=1s");
        awaitLetters("HANDLER_FAILED");
        assertThat(count("waiting")).isPositive();
    }

    @Test
    void waitsForACitusNode() throws Exception {
        var outage = new SQLException("failure on connection marked as essential", "XX000");
        script.fail("a", new IllegalStateException(outage));
        send("a");
        start(RabbitTest.Plain.class, "kvonce.retry.max-attempts=1");
        awaitLog("a Citus node is unavailable");
        script.repair();
        awaitLedger("a");
    }

    @Test
    void labelsLogsReportsStallsAndCleansUp() throws Exception {
        Map<String, String> labels = new ConcurrentHashMap<>();
        script.action = body -> {
            labels.putAll(MDC.getCopyOfContextMap());
            app.getBean(Listeners.class).named(name).logStalls(Duration.ofNanos(1));
        };
        start(RabbitTest.Plain.class, "kvonce.sql.retention=1s", "kvonce.sql.cleanup-interval=1s");
        send("a");
        awaitLedger("a");
        awaitLog("Still working on message \"a\"");
        assertThat(labels)
                .isEqualTo(Map.of("kvonce.consumer", name, "kvonce.key", "a", "kvonce.correlation", "trace-7"));
        eventually(() -> assertThat(database.queryForList("SELECT id FROM kvonce_inbox_messages")).isEmpty());
        assertThatThrownBy(() -> app.getBean(RabbitTest.Plain.class).on("b")).hasMessageContaining("only its listener");
    }

    static class Versioned extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY, fingerprint = KEY, entity = "#headers['correlation-id']",
                sequence = KEY)
        @Transactional
        void on(String body) throws Exception {
            script.run(body);
        }
    }

    @Test
    void evaluatesExpressionsAndNeedsNoTransactional() throws Exception {
        script.fail("4", new GiveUp("no"));
        send("2 first", "2 again", "1", "4", "3");
        start(Versioned.class);
        awaitLedger("2 first", "3");
        assertThat(List.of(count("duplicate"), count("stale"))).containsOnly(1.0);
    }

    @Test
    void staleMessagesCauseFewWarnings(CapturedOutput log) throws Exception {
        send("20", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "21");
        start(Versioned.class);
        awaitLedger("20", "21");
        assertThat(log.getAll().lines().filter(line -> line.contains("a stale message") && line.contains(name)))
                .hasSize(2).last().asString().contains("WARN", "message \"10\"", "(10 so far)", "reconcile");
    }

    @Aspect
    static class Swallowing {
        @Around("@annotation(listener)")
        Object around(ProceedingJoinPoint call, RabbitListener listener) {
            try {
                return call.proceed();
            } catch (Throwable e) {
                return null;
            }
        }
    }

    @Test
    void noticesAFailureThatAnAspectSwallows() throws Exception {
        script.fail("1", new IllegalStateException());
        send("1", "2");
        start(List.of(Versioned.class, Swallowing.class));
        awaitLetters("HANDLER_FAILED");
        awaitLedger("2");
    }

    @Entity(name = "ledger")
    static class Row {
        @Id
        String body;
        transient Runnable callback;

        @PostPersist
        void stored() {
            callback.run();
        }
    }

    static class Jpa {
        @Autowired
        JdbcTemplate jdbc;
        @PersistenceContext
        EntityManager entities;

        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY)
        @Transactional(isolation = Isolation.SERIALIZABLE)
        public void on(String body) {
            assertThat(entities.createNativeQuery("SHOW transaction_isolation").getSingleResult())
                    .isEqualTo("serializable");
            Row row = new Row();
            row.body = body;
            row.callback = () -> catchThrowable(() -> jdbc.execute("SELECT 1/" + (body.equals("aborted") ? 0 : 1)));
            entities.persist(row);
        }
    }

    @Test
    void sharesTheConnectionWithJpaAndNoticesFlushErrors() throws Exception {
        send("a", "a", "forbidden", "aborted", "b");
        start(Jpa.class, "spring.autoconfigure.exclude=", "spring.datasource.hikari.maximum-pool-size=1");
        awaitLetters("HANDLER_FAILED", "HANDLER_FAILED");
        awaitLedger("a", "b");
        assertThat(database.queryForList("SELECT id FROM kvonce_inbox_messages")).hasSize(2);
    }

    static class HiddenConnection {
        @Bean
        SmartInitializingSingleton plainDialect(PlatformTransactionManager manager) {
            return () -> ((JpaTransactionManager) manager).setJpaDialect(new DefaultJpaDialect());
        }
    }

    @Test
    void refusesJpaThatHidesItsConnection() {
        assertThatThrownBy(() -> start(List.of(Versioned.class, HiddenConnection.class),
                "spring.autoconfigure.exclude=")).hasStackTraceContaining("does not share its JDBC connection");
    }

    @Test
    void noticesAnErrorThatACommitHookSwallows() throws Exception {
        start(RabbitTest.Plain.class);
        TransactionSynchronization hook = new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean readOnly) {
                assertThatThrownBy(() -> app.getBean(JdbcTemplate.class).execute("SELECT 1/0")).isNotNull();
            }
        };
        script.action = body -> TransactionSynchronizationManager.registerSynchronization(
                script.calls.size() == 1 ? hook : new TransactionSynchronization() { });
        send("a");
        awaitLedger("a");
    }

    @Test
    void deadLettersAMessageThatAlwaysExhaustsTheDatabase() throws Exception {
        script.fail("a", new SQLException("temporary file size exceeds temp_file_limit", "53400"));
        send("a");
        start(RabbitTest.Plain.class, "kvonce.retry.max-outage=1s");
        awaitLetters("HANDLER_FAILED");
    }

    @Test
    void discardsAConnectionToADemotedServer() throws Exception {
        start(RabbitTest.Plain.class, "spring.datasource.hikari.maximum-pool-size=1", "kvonce.sql.cleanup-interval=0s");
        app.getBean(JdbcTemplate.class).execute("SET default_transaction_read_only = on");
        send("a");
        awaitLedger("a");
    }

    static class KeyedByHeader extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = "#headers['id']", correlationId = "#headers['absent'].trim()")
        @Transactional
        void on(String body) throws Exception {
            script.run(body);
        }
    }

    @Test
    void keepsBinaryKeysApartAndNeedsNoCorrelationId() throws Exception {
        start(KeyedByHeader.class);
        for (byte[] id : new byte[][] {{-128}, {-127}, {-17, -65, -67}}) { // The last is U+FFFD.
            Map<String, Object> headers = Map.of("id", LongStringHelper.asLongString(id));
            app.getBean(RabbitTemplate.class).execute(channel -> {
                var properties = new AMQP.BasicProperties.Builder().contentType("text/plain").headers(headers);
                channel.basicPublish("", name, properties.build(), new byte[] {'a'});
                return id;
            });
        }
        awaitLedger("a", "a");
        awaitLetters("INVALID_ARGUMENT");
    }

    @Test
    void replaysWithoutTheResourcesOfTheCallersThread() throws Exception {
        script.fail("a", new GiveUp("no"));
        send("a");
        start(RabbitTest.Plain.class);
        awaitLetters("HANDLER_FAILED");
        script.action = body -> assertThat(TransactionSynchronizationManager.hasResource(name)).isFalse();
        TransactionSynchronizationManager.bindResource(name, "the EntityManager of a web request");
        assertThat(replay()).isEqualTo(Map.of("applied", 1L));
        TransactionSynchronizationManager.unbindResource(name);
    }
}
