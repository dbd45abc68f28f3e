package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;

/** Services whose transactions commit without the message's key. */
class SeparateTransactionsTest extends WithBroker<RabbitBroker> {
    private static final String WARNING = "commits without the message's key";

    SeparateTransactionsTest() throws Exception {
        super(new RabbitBroker());
    }

    static class Managers {
        @Bean
        @Primary
        JdbcTransactionManager transactionManager(DataSource source) {
            return new JdbcTransactionManager(source);
        }

        @Bean
        JdbcTransactionManager sameSourceTx(DataSource source) {
            return new JdbcTransactionManager(source);
        }

        @Bean
        JdbcTransactionManager ledgerTx(@Value("${test.name}") String name) {
            return new JdbcTransactionManager(connect(name).getDataSource());
        }
    }

    static class Ledger {
        private final JdbcTemplate jdbc;
        private final TransactionTemplate template;

        Ledger(JdbcTransactionManager primary, @Qualifier("ledgerTx") JdbcTransactionManager ledger) {
            jdbc = new JdbcTemplate(ledger.getDataSource());
            template = new TransactionTemplate(primary);
            template.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        }

        @Transactional("ledgerTx")
        public void book(Runnable work) {
            work.run();
        }

        @Transactional("ledgerTx")
        public void save() {
            jdbc.update("INSERT INTO ledger (body) VALUES ('booked')");
        }

        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public void audit() { }

        @Transactional(propagation = Propagation.NOT_SUPPORTED)
        public void suspend() { }

        /** Spring binds this connection to the listener's transaction, but begins none on it. */
        public void queryWithoutTransaction() {
            jdbc.execute("SELECT 1");
        }

        public void auditWithTemplate() {
            template.executeWithoutResult(status -> { });
        }

        @Transactional(transactionManager = "ledgerTx", readOnly = true)
        public void read() { }

        @Transactional(propagation = Propagation.REQUIRES_NEW, readOnly = true)
        public void readSeparately() { }

        @Transactional("sameSourceTx")
        public void join() { }
    }

    private Ledger startWithLedger(Class<?> listener) {
        start(List.of(listener, Managers.class, Ledger.class));
        return app.getBean(Ledger.class);
    }

    private static List<String> warnings(CapturedOutput log) {
        return log.getAll().lines().filter(line -> line.contains(WARNING)).toList();
    }

    @Test
    void warnsOnceOfAnotherManager(CapturedOutput log) throws Exception {
        Ledger ledger = startWithLedger(ServiceLayerTest.Bare.class);
        script.action = body -> ledger.book(ledger::save);
        send("a", "b");
        awaitLedger("a", "booked", "b", "booked");
        assertThat(warnings(log)).singleElement().asString()
                .contains("Bare.on: Ledger.book", "name that manager in the listener's @Transactional");
    }

    @Test
    void warnsOfEachServiceOfAnotherManager(CapturedOutput log) throws Exception {
        Ledger ledger = startWithLedger(RabbitTest.Plain.class);
        script.action = body -> {
            ledger.queryWithoutTransaction();
            ledger.book(() -> { });
            ledger.save();
        };
        send("a");
        awaitLedger("a", "booked");
        assertThat(warnings(log)).satisfiesExactly(
                line -> assertThat(line).contains("Ledger.book"),
                line -> assertThat(line).contains("Ledger.save"));
    }

    @Test
    void warnsOnceOfAServiceThatSuspendsTheTransaction(CapturedOutput log) throws Exception {
        Ledger ledger = startWithLedger(RabbitTest.Plain.class);
        script.action = body -> ledger.suspend();
        send("a", "b");
        awaitLedger("a", "b");
        assertThat(warnings(log)).singleElement().asString()
                .contains("Ledger.suspend uses NOT_SUPPORTED, so anything that it writes");
    }

    @Test
    void warnsOnceOfEachNewTransaction(CapturedOutput log) throws Exception {
        Ledger ledger = startWithLedger(RabbitTest.Plain.class);
        script.action = body -> {
            ledger.audit();
            ledger.auditWithTemplate();
        };
        send("a", "b");
        awaitLedger("a", "b");
        assertThat(warnings(log)).satisfiesExactly(
                line -> assertThat(line).contains("Ledger.audit", "use the propagation REQUIRED"),
                line -> assertThat(line).contains("a TransactionTemplate of bean"));
    }

    @Test
    void ignoresServicesThatOnlyReadOrThatJoin(CapturedOutput log) throws Exception {
        Ledger ledger = startWithLedger(ServiceLayerTest.Bare.class);
        script.action = body -> {
            ledger.read();
            ledger.readSeparately();
            ledger.join();
        };
        send("a");
        awaitLedger("a");
        assertThat(warnings(log)).isEmpty();
    }

    static class OnLedger extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY)
        @Transactional("ledgerTx")
        public void on(String body) throws Exception {
            script.action.acceptWithException(body);
        }
    }

    @Test
    void booksOnceIfTheListenerNamesTheManager(CapturedOutput log) throws Exception {
        Ledger ledger = startWithLedger(OnLedger.class);
        script.action = body -> {
            ledger.save();
            script.action = retried -> ledger.save();
            throw new IllegalStateException("the first attempt fails");
        };
        send("a");
        awaitCount("applied", 1);
        awaitLedger("booked");
        assertThat(warnings(log)).isEmpty();
    }
}
