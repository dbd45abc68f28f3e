package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.zaxxer.hikari.HikariDataSource;
import io.kvonce.Dialect;
import io.kvonce.KvonceException;
import io.kvonce.Message;
import io.kvonce.SqlInbox;
import io.kvonce.SqlOutbox;
import java.nio.file.Path;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Tests the client's calls that commit, with a data source that lends the transaction's connection. */
class TransactionAwareSourceTest extends OutboxServers {
    private final HikariDataSource pool = new HikariDataSource();
    private final DataSource proxy = new TransactionAwareDataSourceProxy(pool);
    private final TransactionTemplate transaction = new TransactionTemplate(new DataSourceTransactionManager(pool));
    private final JdbcTemplate jdbc = new JdbcTemplate(pool);
    @TempDir
    private Path directory;
    private SqlInbox inbox;
    private SqlOutbox outbox;

    static class ProxyAsTheBean {
        @Bean
        static BeanPostProcessor transactionAware() {
            return new BeanPostProcessor() {
                @Override
                public Object postProcessAfterInitialization(Object bean, String name) {
                    return bean instanceof DataSource source ? new TransactionAwareDataSourceProxy(source) : bean;
                }
            };
        }
    }

    @AfterEach
    void closePool() {
        pool.close();
    }

    private void open(Dialect dialect) {
        pool.setJdbcUrl(dialect == Dialect.SQLITE ? "jdbc:sqlite:" + directory.resolve("test.db") : url(name));
        pool.setMaximumPoolSize(2);
        inbox = SqlInbox.of(dialect, "debits");
        outbox = SqlOutbox.of(dialect, "events");
        inbox.createSchema(proxy);
        outbox.createSchema(proxy);
        transaction.executeWithoutResult(status -> jdbc.execute("CREATE TABLE effects (n integer)"));
    }

    @ParameterizedTest
    @EnumSource(names = {"POSTGRES", "SQLITE"})
    void neitherCommitsNorRollsBackTheCallersTransaction(Dialect dialect) {
        open(dialect);
        transaction.executeWithoutResult(status -> {
            jdbc.update("INSERT INTO effects VALUES (1)");
            assertCallsAreRejected(proxy);
            status.setRollbackOnly();
        });
        transaction.executeWithoutResult(status -> {
            assertCallsAreRejected(proxy);
            jdbc.update("INSERT INTO effects VALUES (2)");
            assertCallsAreRejected(proxy);
        });
        assertThat(jdbc.queryForList("SELECT n FROM effects", Integer.class)).containsExactly(2);
    }

    @Test
    void findsTheTransactionBehindALazyProxy() {
        open(Dialect.SQLITE);
        DataSource lazy = new LazyConnectionDataSourceProxy(pool);
        new TransactionTemplate(new DataSourceTransactionManager(lazy))
                .executeWithoutResult(status -> assertCallsAreRejected(new TransactionAwareDataSourceProxy(lazy)));
    }

    @ParameterizedTest
    @EnumSource(names = {"POSTGRES", "SQLITE"})
    void acceptsAConnectionThatNoOpenTransactionOwns(Dialect dialect) {
        pool.setAutoCommit(false);
        pool.setConnectionInitSql("SELECT 1");
        open(dialect);
        calls(proxy).forEach(Runnable::run);
        transaction.executeWithoutResult(status -> {
            calls(pool).forEach(Runnable::run);
            jdbc.update("INSERT INTO effects VALUES (1)");
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    calls(proxy).forEach(Runnable::run);
                }
            });
        });
    }

    @Test
    void theStarterWorksWithSuchAProxyAsItsDataSource() throws Exception {
        KafkaBroker broker = new KafkaBroker();
        try {
            broker.create(name);
            startOutbox("kafka", List.of(ProxyAsTheBean.class), "spring.datasource.hikari.auto-commit=false");
            assertThat(app.getBean(DataSource.class)).isInstanceOf(TransactionAwareDataSourceProxy.class);
            Inbox bean = app.getBean(Inbox.class);
            for (int delivery = 0; delivery < 2; delivery++) {
                transact(() -> bean.once(name, Message.of("m"), () -> outbox().add(event("e"))));
            }
            app.getBean(InboxTables.class).cleanup();
            awaitEmptyOutbox();
            assertThat(broker.read(name)).hasSize(1);
        } finally {
            broker.close();
        }
    }

    private List<Runnable> calls(DataSource source) {
        return List.of(() -> inbox.check(source), () -> inbox.cleanup(source), () -> outbox.status(source));
    }

    private void assertCallsAreRejected(DataSource source) {
        for (Runnable call : calls(source)) {
            assertThatThrownBy(call::run).isInstanceOf(KvonceException.class)
                    .hasMessageContainingAll("open transaction", "pass the pool");
        }
    }
}
