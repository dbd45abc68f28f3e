package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.kvonce.GiveUp;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Services that had their own transactions before the listener got one. */
class ServiceLayerTest extends WithBroker<RabbitBroker> {
    ServiceLayerTest() throws Exception {
        super(new RabbitBroker());
    }

    static class Bare extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    static class Serializable extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY)
        @Transactional(isolation = Isolation.SERIALIZABLE)
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    static class Accounts {
        private final TransactionTemplate template;

        Accounts(PlatformTransactionManager manager) {
            template = new TransactionTemplate(manager);
            template.setIsolationLevel(TransactionDefinition.ISOLATION_SERIALIZABLE);
        }

        @Transactional(isolation = Isolation.SERIALIZABLE)
        public void credit() { }

        public void creditWithTemplate() {
            template.executeWithoutResult(status -> { });
        }

        @Transactional(isolation = Isolation.SERIALIZABLE, propagation = Propagation.REQUIRES_NEW)
        public void separately(Runnable work) {
            work.run();
        }

        @Transactional(isolation = Isolation.READ_COMMITTED, timeout = 60)
        public void read() { }

        @Transactional
        public void debit() {
            throw new ArithmeticException("insufficient funds");
        }

        @TransactionalEventListener
        public void notify(String event) {
            if (event.equals("unreachable")) {
                throw new IllegalStateException("the mail server is down");
            }
        }

        @Transactional
        public void inTransaction(Runnable work) {
            work.run();
        }
    }

    private Accounts accounts() {
        return app.getBean(Accounts.class);
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void stopsIfAServiceLosesItsIsolationEvenIfTheErrorIsCaught(boolean template) throws Exception {
        start(List.of(Bare.class, Accounts.class));
        script.action = body -> catchThrowable(template ? accounts()::creditWithTemplate : accounts()::credit);
        send("a");
        awaitLog("asks for SERIALIZABLE, but joins the listener's transaction at READ_COMMITTED; "
                + "add @Transactional(isolation = Isolation.SERIALIZABLE) to the listener");
        awaitHealth("DOWN");
        awaitLedger();
        app.close();
        start(List.of(Serializable.class, Accounts.class));
        awaitLedger("a");
    }

    @Test
    void acceptsTheConnectionsOwnIsolation() throws Exception {
        start(List.of(Bare.class, Accounts.class),
                "spring.datasource.hikari.transaction-isolation=TRANSACTION_SERIALIZABLE");
        script.action = body -> accounts().credit();
        send("a");
        awaitLedger("a");
    }

    @Test
    void leavesNewTransactionsAloneAndWarnsOfALostTimeout() throws Exception {
        start(List.of(Bare.class, Accounts.class));
        script.action = body -> {
            accounts().separately(accounts()::credit);
            accounts().read();
        };
        send("a");
        awaitLedger("a");
        awaitLog("Accounts.read loses its timeout");
    }

    @Test
    void onlyWarnsOfAMismatchIfAsked() throws Exception {
        start(List.of(Bare.class, Accounts.class), "kvonce.sql.on-mismatch=warn");
        script.action = body -> accounts().credit();
        send("a");
        awaitLedger("a");
        awaitLog("Bare.on: Accounts.credit asks for SERIALIZABLE");
    }

    @Test
    void namesTheCaughtExceptionThatPreventsTheCommit() throws Exception {
        start(List.of(Bare.class, Accounts.class), "kvonce.retry.max-attempts=1");
        script.action = body -> catchThrowable(accounts()::debit);
        send("a");
        assertThat(awaitLetters("HANDLER_FAILED").get(0).headers().get("kvonce-reason"))
                .contains("caught ArithmeticException from Accounts.debit", "giveUpOn", "noRollbackFor",
                        "insufficient funds");
        awaitLedger();
    }

    /** Hikari closes a connection after SQLSTATE 0A000, which bad data can cause without an outage. */
    @Test
    void givesUpAfterThePoolHasClosedTheConnection() throws Exception {
        start(Bare.class);
        script.action = body -> {
            catchThrowable(() -> script.jdbc.execute("SELECT 'NaN'::numeric::integer"));
            throw new GiveUp("the amount is not a number");
        };
        send("a");
        awaitLetters("HANDLER_FAILED");
        assertThat(script.calls).containsExactly("a", "a");
    }

    static class GivingUp extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY, giveUpOn = ArithmeticException.class)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    @Test
    void givesUpOnAListedExceptionEvenIfItIsCaught() throws Exception {
        start(List.of(GivingUp.class, Accounts.class));
        script.action = body -> catchThrowable(accounts()::debit);
        send("a");
        awaitLetters("HANDLER_FAILED");
        assertThat(script.calls).containsExactly("a");
    }

    @Test
    void rollsBackIfACommitHookCatchesAServicesException() throws Exception {
        start(List.of(Bare.class, Accounts.class), "kvonce.retry.max-attempts=1");
        script.action = body -> TransactionSynchronizationManager.registerSynchronization(
                new TransactionSynchronization() {
                    @Override
                    public void beforeCommit(boolean readOnly) {
                        catchThrowable(accounts()::debit);
                    }
                });
        send("a");
        awaitLetters("HANDLER_FAILED");
        awaitLedger();
    }

    private static void failAfterCommit(String body) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                throw new IllegalStateException(new SQLException("another database is down", "08001"));
            }
        });
    }

    @Test
    void keepsALetterIfAFollowUpFailsInADeliveryOrAReplay() throws Exception {
        start(Bare.class);
        script.fail("b", new GiveUp("not yet"));
        send("b");
        awaitLetters("HANDLER_FAILED");
        script.action = ServiceLayerTest::failAfterCommit;
        send("a");
        Map<String, String> labels = awaitLetters("HANDLER_FAILED", "FOLLOW_UP_FAILED").get(1).headers();
        assertThat(labels.get("kvonce-reason")).startsWith("applied, follow-up failed");
        assertThat(labels.get("kvonce-consumer")).as("older replays delete their own duplicates").isNotEqualTo(name);
        assertThat(replay()).isEqualTo(Map.of("applied", 1L, "follow_up_failed", 1L));
        eventually(() -> assertThat(broker.channel.messageCount(target)).isEqualTo(2));
        assertThat(replay()).isEqualTo(Map.of("follow_up_failed", 2L));
        awaitLedger("a", "b");
    }

    @Test
    void keepsALetterIfAnEventListenerFailsAfterTheCommit() throws Exception {
        start(List.of(Bare.class, Accounts.class));
        script.action = app::publishEvent;
        send("unreachable", "b");
        awaitLedger("unreachable", "b");
        assertThat(awaitLetters("FOLLOW_UP_FAILED").get(0).headers().get("kvonce-reason")).contains("mail server");
    }

    static class LostResponse {
        @Bean
        @SuppressWarnings("serial")
        static JdbcTransactionManager transactionManager(JdbcTemplate jdbc, Script script) {
            return new JdbcTransactionManager(jdbc.getDataSource()) {
                @Override
                protected void doCommit(DefaultTransactionStatus status) {
                    super.doCommit(status);
                    if (script.calls.remove("a")) {
                        throw new TransactionSystemException("commit", new SQLException("I/O error", "08006"));
                    }
                }
            };
        }
    }

    @Test
    void keepsALetterIfAnUnknownCommitHasSkippedItsFollowUps() throws Exception {
        start(List.of(Bare.class, Accounts.class, LostResponse.class));
        script.action = app::publishEvent;
        send("a", "b");
        awaitLedger("a", "b");
        awaitLetters("FOLLOW_UP_FAILED");
    }

    @Test
    void keepsFailureCountsAcrossARestart() throws Exception {
        String[] oneAttempt = {"kvonce.retry.initial-delay=1h", "kvonce.retry.max-delay=1h"};
        script.fail("a", new IllegalStateException("bug"));
        send("a");
        for (int attempt = 1; attempt < 3; attempt++) {
            start(Bare.class, oneAttempt);
            awaitLog("Attempt " + attempt + " of 3 failed");
            app.close();
        }
        start(Bare.class, oneAttempt);
        awaitLetters("HANDLER_FAILED");
        assertThat(database.queryForList("SELECT id FROM kvonce_inbox_failures")).isEmpty();
        assertThat(database.queryForList("SELECT id FROM kvonce_inbox_messages")).isEmpty();
    }
}
