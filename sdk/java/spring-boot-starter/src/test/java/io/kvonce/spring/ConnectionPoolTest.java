package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.transaction.annotation.Transactional;

/** Listeners leave one connection of their pool free, for those that need a second one. */
class ConnectionPoolTest extends WithBroker<RabbitBroker> {
    private static final String POOL_SIZE = "spring.datasource.hikari.maximum-pool-size=";
    private static final String TWO_THREADS = "spring.rabbitmq.listener.simple.concurrency=2";
    private static final String NO_PREFETCH = "spring.rabbitmq.listener.simple.prefetch=1";

    private final String secondQueue = name + "-second";

    ConnectionPoolTest() throws Exception {
        super(new RabbitBroker());
    }

    static class Second extends Scripted {
        @RabbitListener(queues = "${test.name}-second")
        @Once(consumer = "second", key = KEY)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    static class LazyPool {
        @Bean
        HikariDataSource pool(@Value("${spring.datasource.url}") String url) {
            HikariDataSource pool = new HikariDataSource();
            pool.setJdbcUrl(url);
            pool.setMaximumPoolSize(2);
            pool.setConnectionTimeout(250);
            return pool;
        }

        @Bean
        @Primary
        DataSource dataSource(HikariDataSource pool) {
            return new LazyConnectionDataSourceProxy(pool);
        }
    }

    private void useSecondConnection() throws SQLException {
        try (Connection connection = app.getBean(DataSource.class).getConnection()) {
            connection.createStatement().execute("SELECT 1");
        }
    }

    private void awaitLedgerInAnyOrder(String... bodies) {
        eventually(() -> assertThat(database.queryForList("SELECT body FROM ledger", String.class))
                .containsExactlyInAnyOrder(bodies));
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void consumersOfOnePoolLeaveItsLastConnectionFree(boolean lazy) throws Exception {
        broker.create(secondQueue);
        broker.create(secondQueue + broker.suffix());
        start(lazy ? List.of(RabbitTest.Plain.class, Second.class, LazyPool.class)
                : List.of(RabbitTest.Plain.class, Second.class), IMPATIENT_POOL);
        CountDownLatch proceed = new CountDownLatch(1);
        script.action = body -> {
            proceed.await();
            useSecondConnection();
        };
        try {
            broker.send(secondQueue, "first".getBytes(UTF_8), Map.of());
            eventually(() -> assertThat(script.calls).contains("first"));
            send("later");
            awaitPatience();
            assertThat(script.calls).containsExactly("first");
        } finally {
            proceed.countDown();
        }
        awaitLedger("first", "later");
        awaitLog("raise its maximum-pool-size");
    }

    @Test
    void aFollowUpFindsTheFreeConnection() throws Exception {
        start(List.of(RabbitTest.Plain.class, WithKafkaReplies.Hooks.class), TWO_THREADS, NO_PREFETCH);
        script.action = body -> app.publishEvent(
                new WithKafkaReplies.AfterCommit(() -> script.jdbc.execute((Connection held) -> {
                    useSecondConnection();
                    return null;
                })));
        String[] bodies = "a b c d e f g h i j k l m n o p".split(" ");
        send(bodies);
        awaitCount("applied", bodies.length);
        assertThat(broker.read(target)).isEmpty();
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void twoListenersRunTogetherWithThreeConnections(boolean raisedWhileRunning) throws Exception {
        start(RabbitTest.Plain.class, TWO_THREADS, NO_PREFETCH, POOL_SIZE + (raisedWhileRunning ? 2 : 3));
        send("alone");
        awaitLedger("alone");
        app.getBean(HikariDataSource.class).getHikariConfigMXBean().setMaximumPoolSize(3);
        CountDownLatch together = new CountDownLatch(2);
        script.action = body -> {
            together.countDown();
            assertThat(together.await(2, TimeUnit.MINUTES)).isTrue();
        };
        send("a", "b");
        awaitLedgerInAnyOrder("alone", "a", "b");
        assertThat(count("failed")).isZero();
    }

    @Test
    void aPoolOfOneServesSeveralListeners() throws Exception {
        start(RabbitTest.Plain.class, TWO_THREADS, NO_PREFETCH, POOL_SIZE + 1);
        send("a", "b", "c");
        awaitLedgerInAnyOrder("a", "b", "c");
    }

    @Test
    void aTimeoutForASecondConnectionIsAnOutage() throws Exception {
        start(RabbitTest.Plain.class, IMPATIENT_POOL);
        script.action = body -> useSecondConnection();
        try (Connection held = app.getBean(DataSource.class).getConnection()) {
            send("a");
            awaitPatience();
            assertThat(script.calls).hasSizeGreaterThan(3);
        }
        awaitLedger("a");
    }
}
