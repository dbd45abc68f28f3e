package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.LockModeType;
import jakarta.persistence.PersistenceContext;
import jakarta.persistence.Table;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.Bean;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.util.function.ThrowingConsumer;

/** JPA services that each had their own persistence context. One test has all cases, because JPA starts slowly. */
class JpaServicesTest extends WithBroker<RabbitBroker> {
    private int sent;

    JpaServicesTest() throws Exception {
        super(new RabbitBroker());
    }

    @Entity
    @Table(name = "balances")
    static class Balance {
        @Id
        int id;
        int amount;
    }

    static class Jpa {
        @Bean
        LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource source) {
            var factory = new LocalContainerEntityManagerFactoryBean();
            factory.setDataSource(source);
            factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
            factory.setManagedTypes(PersistenceManagedTypes.of(Balance.class.getName()));
            return factory;
        }

        @Bean
        JpaTransactionManager transactionManager(EntityManagerFactory factory) {
            return new JpaTransactionManager(factory);
        }
    }

    static class Bank {
        @PersistenceContext
        EntityManager entities;

        @Transactional(readOnly = true)
        public Balance find() {
            return entities.find(Balance.class, 1);
        }

        @Transactional(readOnly = true)
        public int read() {
            return find().amount;
        }

        @Transactional
        public void credit(int amount) {
            entities.find(Balance.class, 1, LockModeType.PESSIMISTIC_WRITE).amount += amount;
        }

        @Transactional(readOnly = true)
        public int preview() {
            return ++find().amount;
        }

        public Balance findWithoutTransaction() {
            return find();
        }

        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public void audit() { }
    }

    @BeforeEach
    void createAccount() {
        database.execute("CREATE TABLE balances (id int PRIMARY KEY, amount int CHECK (amount >= 0))");
        database.execute("INSERT INTO balances VALUES (1, 0)");
    }

    private int balanceAfter(ThrowingConsumer<String> listener) throws Exception {
        database.update("UPDATE balances SET amount = 0");
        script.action = listener;
        send("m" + ++sent);
        awaitCount("applied", sent);
        return database.queryForObject("SELECT amount FROM balances", Integer.class);
    }

    @Test
    void eachServiceFlushesAndStartsWithoutStaleEntities() throws Exception {
        start(List.of(ServiceLayerTest.Bare.class, Jpa.class, Bank.class), "kvonce.retry.max-attempts=1");
        Bank bank = app.getBean(Bank.class);
        assertThat(balanceAfter(body -> {
            bank.read();
            database.update("UPDATE balances SET amount = amount + 1");
            bank.credit(10);
        })).as("a concurrent credit").isEqualTo(11);
        assertThat(balanceAfter(body -> {
            bank.credit(10);
            script.jdbc.update("UPDATE balances SET amount = amount - 1");
            bank.audit();
        })).as("a fee through JDBC").isEqualTo(9);
        awaitLog("Bank.audit leaves the listener's transaction");
        assertThat(balanceAfter(body -> {
            Balance held = bank.find();
            bank.credit(10);
            held.amount++;
        })).as("a change to a managed entity").isEqualTo(11);
        awaitLog("Bank.credit sees the JPA entities that earlier calls have loaded");
        awaitLog("if it needs no fresh data, add @Transactional to the listener");
        balanceAfter(body -> bank.preview());
        awaitLog("Bank.preview is readOnly, but its changes");

        script.action = body -> {
            assertThat(catchThrowable(() -> bank.credit(-100))).isInstanceOf(DataIntegrityViolationException.class);
            script.jdbc.update("INSERT INTO ledger (body) VALUES ('declined')");
        };
        send("overdraft");
        assertThat(awaitLetters("HANDLER_FAILED").get(0).headers().get("kvonce-reason"))
                .contains("caught DataIntegrityViolationException from Bank.credit", "check for the conflict");

        assertThat(balanceAfter(body -> {
            bank.read();
            Balance held = bank.findWithoutTransaction();
            bank.credit(10);
            held.amount++;
        })).as("an unsaved change, which the service's change hides").isEqualTo(10);
        awaitLog("the starter cannot tell whether every change is stored");

        script.action = body -> {
            bank.read();
            Balance held = bank.findWithoutTransaction();
            bank.read();
            held.amount++;
        };
        send("detached");
        awaitLog("it changes a JPA entity that was detached between two services; add @Transactional");
        awaitHealth("DOWN");
    }

    record Order(String id, List<Line> lines, Map<String, Integer> taxes, byte[] signature) {
    }

    static class Line {
        long cents;
    }

    record Holder(List<Balance> balances) {
    }

    record Anything(Object value) {
    }

    @Test
    void tellsPlainValuesFromPossibleEntities() {
        assertThat(List.of("text", 1, new Line(), new Order("", List.of(), Map.of(), new byte[0])))
                .allMatch(PlainValues::isPlain);
        assertThat(List.of(new Balance(), new Holder(List.of()), new Anything(""), List.of(""), new Balance[0]))
                .noneMatch(PlainValues::isPlain);
    }
}
