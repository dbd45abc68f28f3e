package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.kvonce.GiveUp;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;

/**
 * A listener with JPA's transaction manager calls services with a JDBC manager of the same data
 * source. The cases share tests, because JPA starts slowly.
 */
class JdbcUnderJpaTest extends WithBroker<RabbitBroker> {
    private Services services;

    JdbcUnderJpaTest() throws Exception {
        super(new RabbitBroker());
    }

    static class JdbcManager {
        @Bean(defaultCandidate = false)
        JdbcTransactionManager jdbcTx(DataSource source) {
            return new JdbcTransactionManager(source);
        }
    }

    record BeforeCommit(Runnable work) {
    }

    record AfterCommit(Runnable work) {
    }

    static class Services {
        @Transactional("jdbcTx")
        public void join(Runnable work) {
            work.run();
        }

        @Transactional(transactionManager = "jdbcTx", readOnly = true)
        public void read() { }

        @Transactional(transactionManager = "jdbcTx", propagation = Propagation.NESTED)
        public void nest(Runnable work) {
            work.run();
        }

        @Transactional(transactionManager = "jdbcTx", propagation = Propagation.REQUIRES_NEW)
        public void separate(Runnable work) {
            work.run();
        }

        @Transactional(transactionManager = "jdbcTx", isolation = Isolation.SERIALIZABLE)
        public void serialize() { }

        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        public void on(BeforeCommit event) {
            event.work().run();
        }

        @TransactionalEventListener
        public void on(AfterCommit event) {
            event.work().run();
        }
    }

    private void startServices(Class<?>... others) {
        List<Class<?>> beans = new ArrayList<>(List.of(others));
        beans.addAll(List.of(RabbitTest.Plain.class, JpaServicesTest.Jpa.class, JdbcManager.class, Services.class));
        start(beans, "kvonce.retry.max-attempts=1");
        services = app.getBean(Services.class);
    }

    private void write(String body) {
        script.jdbc.update("INSERT INTO ledger (body) VALUES (?)", body);
    }

    private void debit() {
        services.join(() -> write("debit"));
    }

    private void debitAndFail() {
        services.join(() -> {
            write("debit");
            throw new ArithmeticException("insufficient funds");
        });
    }

    /** Delivers a message whose listener runs the work, and waits for its outcome. */
    private void deliver(String body, String outcome, Runnable work) throws Exception {
        double before = count(outcome);
        script.action = ignored -> work.run();
        send(body);
        awaitCount(outcome, before + 1);
    }

    @Test
    void failureAfterAServiceCommitsNothing() throws Exception {
        startServices();
        deliver("in-method", "dead_lettered", () -> {
            services.read();
            debit();
            throw new GiveUp("the credit failed");
        });
        awaitLedger();
        deliver("in-hook", "dead_lettered", () -> app.publishEvent(new BeforeCommit(() -> {
            debit();
            throw new GiveUp("the credit failed");
        })));
        awaitLedger();

        script.action = body -> debit();
        assertThat(replay()).isEqualTo(Map.of("applied", 2L));
        awaitLedger("in-method", "debit", "in-hook", "debit");
    }

    @Test
    void caughtFailureOfAServiceCommitsNothing() throws Exception {
        startServices();
        deliver("in-method", "dead_lettered", () -> catchThrowable(this::debitAndFail));
        deliver("in-hook", "dead_lettered",
                () -> app.publishEvent(new BeforeCommit(() -> catchThrowable(this::debitAndFail))));
        awaitLedger();
        assertThat(awaitLetters("HANDLER_FAILED", "HANDLER_FAILED").get(0).headers().get("kvonce-reason"))
                .contains("caught ArithmeticException from Services.join");
    }

    @Test
    void otherPropagationsFollowSpringsRules() throws Exception {
        startServices();
        deliver("nested", "applied", () -> catchThrowable(() -> services.nest(this::debitAndFail)));
        awaitLedger("nested");

        deliver("rolled-back", "dead_lettered", () -> {
            services.separate(() -> write("audit"));
            debit();
            throw new GiveUp("the credit failed");
        });
        awaitLedger("nested", "audit");
        awaitLog("Services.separate uses REQUIRES_NEW");

        deliver("committed", "applied", () -> app.publishEvent(new AfterCommit(() -> {
            catchThrowable(this::debitAndFail); // It begins its own transaction, and rolls that back.
            services.join(() -> write("follow-up"));
        })));
        awaitLedger("nested", "audit", "committed", "follow-up");

        script.action = body -> services.serialize();
        send("stopped");
        awaitLog("Services.serialize asks for SERIALIZABLE");
        awaitHealth("DOWN");
    }

    @Test
    void serviceJoinsBehindARoutingDataSource() throws Exception {
        startServices(Router.class);
        deliver("caught", "dead_lettered", () -> {
            debit();
            catchThrowable(this::debitAndFail);
        });
        deliver("applied", "applied", () -> {
            debit();
            assertThat(CommitHooks.exist()).as("the starter's holder counts as a hook").isFalse();
        });
        awaitLedger("applied", "debit");
    }

    static class Router {
        @Bean
        DataSource dataSource(@Value("${test.name}") String name) {
            AbstractRoutingDataSource router = new AbstractRoutingDataSource() {
                @Override
                protected Object determineCurrentLookupKey() {
                    return "only";
                }
            };
            router.setTargetDataSources(Map.of("only", connect(name).getDataSource()));
            return router;
        }
    }
}
