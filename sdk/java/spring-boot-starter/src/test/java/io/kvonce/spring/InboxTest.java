package io.kvonce.spring;

import static io.kvonce.Receipt.Status.APPLIED;
import static io.kvonce.Receipt.Status.DUPLICATE;
import static io.kvonce.Receipt.Status.STALE;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.zaxxer.hikari.HikariDataSource;
import io.kvonce.Action;
import io.kvonce.GiveUp;
import io.kvonce.KvonceException;
import io.kvonce.Message;
import io.kvonce.Outcome;
import io.kvonce.Receipt;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import java.io.IOException;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Each test covers several cases, because starting an application takes most of its time. */
class InboxTest extends Servers {
    private Inbox inbox;
    private TransactionTemplate transaction;

    @Entity
    @Table(name = "ledger")
    static class Line {
        @Id
        int n;
        String body;
    }

    static class Jpa {
        @Bean
        LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource source) {
            var factory = new LocalContainerEntityManagerFactoryBean();
            factory.setDataSource(source);
            factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
            factory.setManagedTypes(PersistenceManagedTypes.of(Line.class.getName()));
            return factory;
        }

        @Bean
        JpaTransactionManager transactionManager(EntityManagerFactory factory) {
            return new JpaTransactionManager(factory);
        }
    }

    /** Each tenant has a schema. */
    static class Tenants extends AbstractRoutingDataSource {
        String current = "public";

        Tenants(Environment environment) {
            String url = environment.getProperty("spring.datasource.url");
            setTargetDataSources(Map.of("public", new DriverManagerDataSource(url),
                    "other", new DriverManagerDataSource(url + "&currentSchema=other")));
            setDefaultTargetDataSource(new DriverManagerDataSource(url));
        }

        @Override
        protected Object determineCurrentLookupKey() {
            return current;
        }
    }

    private void open(List<Class<?>> beans, String... properties) {
        start(beans, properties);
        inbox = app.getBean(Inbox.class);
        transaction = new TransactionTemplate(app.getBean(PlatformTransactionManager.class));
    }

    private static Message message(String body) {
        return Message.of(body.split(" ")[0]).withBody(body);
    }

    private void write(String body) {
        app.getBean(JdbcTemplate.class).update("INSERT INTO ledger (body) VALUES (?)", body);
    }

    private Receipt.Status once(String body) {
        return inbox.once(name, message(body), () -> write(body));
    }

    private Receipt.Status commit(String body) {
        return transaction.execute(status -> once(body));
    }

    private Receipt.Status commit(String body, Message message) {
        return transaction.execute(status -> inbox.once(name, message, () -> write(body)));
    }

    private Throwable failureOf(Runnable work) {
        return catchThrowable(() -> transaction.executeWithoutResult(status -> work.run()));
    }

    private long keys(String schema) {
        return database.queryForObject("SELECT count(*) FROM " + schema + ".kvonce_inbox_messages", Long.class);
    }

    /** The caller catches the exception, and tries to commit. */
    private void assertCannotCommitAfter(Exception error) {
        assertThat(failureOf(() -> assertThatThrownBy(() -> inbox.once(name, message("failed"), () -> {
            write("partial");
            throw error;
        })).isSameAs(error))).hasMessageContaining("rollback-only");
    }

    private void assertLostConnectionIsAnOutage() {
        assertThat(failureOf(() -> inbox.once(name, message("lost"), () -> {
            setDatabaseUp(false);
            write("lost");
        }))).matches(Inbox::isOutage);
    }

    @Test
    void skipsDuplicatesConflictsAndStaleMessagesWithOneConnection() {
        open(List.of(), "spring.datasource.hikari.maximum-pool-size=1");
        assertThat(List.of(commit("a 1"), commit("a 1"))).containsExactly(APPLIED, DUPLICATE);
        transaction.executeWithoutResult(status -> {
            assertThat(List.of(once("b"), once("b"))).containsExactly(APPLIED, DUPLICATE);
            assertThatThrownBy(() -> once("a 2")).hasMessageContaining("CONFLICT").matches(e -> !Inbox.isOutage(e));
            assertThat(inbox.once("another", message("a 2"), () -> write("a 2"))).isEqualTo(APPLIED);
        });
        assertThat(commit("new", message("new").withEntity("account", 2))).isEqualTo(APPLIED);
        assertThat(commit("old", message("old").withEntity("account", 1))).isEqualTo(STALE);
        awaitLedger("a 1", "b", "a 2", "new");
    }

    @Test
    void neverCommitsAKeyOrPartialWorkAfterAFailure() {
        open(List.of());
        assertCannotCommitAfter(new IOException("checked"));
        assertCannotCommitAfter(new GiveUp("unchecked"));
        assertThat(failureOf(() -> inbox.once(name, message("failed"), () -> catchThrowable(() -> write("forbidden")))))
                .hasMessageContaining("ignore an error of the database");
        transaction.executeWithoutResult(status -> {
            once("failed");
            status.setRollbackOnly();
        });
        assertThat(keys("public")).isZero();

        commit("a 1");
        assertThat(failureOf(() -> catchThrowable(() -> inbox.once(name, message("failed"), () -> once("a 2")))))
                .as("a nested conflict").hasMessageContaining("rollback-only");
        assertThat(commit("failed")).isEqualTo(APPLIED);
        awaitLedger("a 1", "failed");
    }

    @Test
    void reportsAJpaErrorWithTheMessageThatCausedIt() {
        open(List.of(Jpa.class));
        EntityManager entities =
                SharedEntityManagerCreator.createSharedEntityManager(app.getBean(EntityManagerFactory.class));
        Line line = new Line();
        Runnable persist = () -> inbox.once(name, message("a"), () -> entities.persist(line));
        line.body = "forbidden";
        assertThat(failureOf(() -> assertThatThrownBy(persist::run).hasStackTraceContaining("check constraint")
                .matches(e -> !Inbox.isOutage(e)))).hasMessageContaining("rollback-only")
                .matches(e -> !Inbox.isOutage(e));
        assertCannotCommitAfter(new IOException("checked"));
        assertThat(keys("public")).isZero();
        line.body = "allowed";
        assertThat(failureOf(persist)).isNull();
        assertThat(failureOf(persist)).isNull();
        awaitLedger("allowed");
        assertLostConnectionIsAnOutage();
    }

    private void assertRejectsWrongCalls() {
        assertThatThrownBy(() -> once("a")).hasMessageContaining("@Transactional").matches(Inbox::isOutage);
        assertThat(failureOf(() -> TransactionSynchronizationManager.registerSynchronization(
                new TransactionSynchronization() {
                    @Override
                    public void afterCommit() {
                        once("a");
                    }
                }))).hasMessageContaining("BEFORE_COMMIT");
        assertThat(failureOf(() -> inbox.once(" ", message("a"), () -> write("a"))))
                .hasMessageContaining("needs a consumer");
        transaction.setReadOnly(true);
        assertThatThrownBy(() -> commit("a")).hasMessageContaining("remove readOnly");
        transaction.setReadOnly(false);
    }

    @Test
    void namesTheRemedyForAWrongCallOrAMissingTable() {
        open(List.of(), "kvonce.sql.create-schema=false");
        assertRejectsWrongCalls();
        assertThatThrownBy(() -> commit("a")).hasMessageContaining("kvonce.sql.create-schema=true")
                .matches(Inbox::isOutage);
        awaitLedger();
    }

    @Test
    void runsOnH2OnlyIfDisabled() {
        String h2 = "spring.datasource.url=jdbc:h2:mem:" + name;
        open(List.of(), h2);
        assertThatThrownBy(() -> commit("a")).hasMessageContaining("kvonce.enabled=false");
        app.close();

        open(List.of(), h2, "kvonce.enabled=false");
        JdbcTemplate jdbc = app.getBean(JdbcTemplate.class);
        jdbc.execute("CREATE TABLE ledger (body text)");
        assertRejectsWrongCalls();
        assertCannotCommitAfter(new KvonceException("CONFLICT", Outcome.NOT_APPLIED, Action.DEAD_LETTER, "", null));
        assertThat(List.of(commit("a"), commit("a"))).containsOnly(APPLIED);
        assertThat(jdbc.queryForList("SELECT body FROM ledger", String.class)).containsExactly("a", "a");
    }

    static class Nested {
        @Bean
        @Primary
        DataSource outer(Tenants tenants) {
            return new TenantTest.Outer(tenants);
        }
    }

    @Test
    void keepsAndCleansAnInboxForEachTenant() {
        database.execute("CREATE SCHEMA other; CREATE TABLE other.ledger (body text)");
        open(List.of(Tenants.class, Nested.class), "kvonce.sql.cleanup-interval=1s");
        Tenants tenants = app.getBean(Tenants.class);
        assertThat(failureOf(() -> {
            once("first of a batch");
            tenants.current = "other";
            once("second of a batch");
        })).hasMessageContaining("a transaction for each tenant");
        assertThat(failureOf(() -> {
            tenants.current = "public";
            once("selected too late");
        })).hasMessageContaining("a transaction for each tenant");
        assertThat(catchThrowable(() -> transaction.executeWithoutResult(status -> {
            once("rolled back silently");
            catchThrowable(() -> script.jdbc.execute("SELECT 1/0"));
        }))).hasMessageContaining("cannot commit");
        for (String tenant : List.of("public", "other")) {
            tenants.current = tenant;
            assertThat(List.of(commit("a"), commit("a"), commit("b"))).containsExactly(APPLIED, DUPLICATE, APPLIED);
            database.update("UPDATE " + tenant + ".kvonce_inbox_messages SET expires_at = 1 WHERE message_key = 'a'");
        }
        eventually(() -> assertThat(List.of(keys("public"), keys("other"))).containsOnly(1L));
        awaitLedger("a", "b");
        tenants.current = null;
        commit("c");
        awaitLog("while a routing data source uses its default target");
    }

    @Test
    void tellsOutagesFromFailuresOfTheMessage() {
        open(List.of(), IMPATIENT_POOL, "kvonce.sql.claim-timeout=1s");
        eventually(() -> assertThat(app.getBean(HikariDataSource.class).getHikariPoolMXBean().getIdleConnections())
                .isEqualTo(2));
        assertThatThrownBy(() -> commit("forbidden")).matches(e -> !Inbox.isOutage(e));
        transaction.executeWithoutResult(status -> {
            once("locked");
            assertThat(CompletableFuture.supplyAsync(() -> catchThrowable(() -> commit("locked"))).join())
                    .hasMessageContaining("IN_PROGRESS").matches(Inbox::isOutage);
        });
        assertLostConnectionIsAnOutage();
        assertThatThrownBy(() -> commit("a")).matches(Inbox::isOutage);
        assertThatThrownBy(() -> commit("a")).matches(Inbox::isOutage);
        assertThat(Inbox.isOutage(new IllegalStateException(new RetryLater("maintenance")))).isTrue();
    }

    @Test
    void recognizesACitusOutageOnlyInAnErrorOfTheDatabase() {
        String text = "failure on connection marked as essential: worker:5432";
        assertThat(Inbox.isOutage(new IllegalStateException(new SQLException(text, "XX000")))).isTrue();
        assertThat(Inbox.isOutage(new IllegalStateException(text))).isFalse();
        assertThat(Inbox.isOutage(new SQLException("Failing row contains (" + text + ")", "23514"))).isFalse();
    }
}
