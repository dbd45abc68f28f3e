package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.LockModeType;
import jakarta.persistence.PersistenceContext;
import jakarta.persistence.Table;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.regex.Pattern;
import javax.sql.DataSource;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.annotation.Transactional;

/**
 * The guide's two remedies for a listener without {@code @Transactional}. Each adds a bonus of 1 to
 * an account, while another transaction adds 10 after the listener's first read.
 */
class JpaServicesTest extends WithBroker<RabbitBroker> {
    JpaServicesTest() throws Exception {
        super(new RabbitBroker());
    }

    @Entity
    @Table(name = "accounts")
    static class Account {
        @Id
        String customer;
        int balance;
    }

    static class Jpa {
        @Bean
        LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource source) {
            var factory = new LocalContainerEntityManagerFactoryBean();
            factory.setDataSource(source);
            factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
            factory.setManagedTypes(PersistenceManagedTypes.of(Account.class.getName()));
            return factory;
        }

        @Bean
        JpaTransactionManager transactionManager(EntityManagerFactory factory) {
            return new JpaTransactionManager(factory);
        }
    }

    /** The step between the two services, which gives the test its turn. */
    static class Screening extends Scripted {
        void check(Account account) {
            script.action.accept(account.customer);
        }
    }

    static class Accounts {
        @PersistenceContext
        EntityManager entities;

        @Transactional(readOnly = true)
        public Account find(String customer) {
            return entities.find(Account.class, customer);
        }

        // In the service Accounts:
        @Transactional
        public Account findAndLock(String customer) {
            return entities.find(Account.class, customer, LockModeType.PESSIMISTIC_WRITE);
        }

        @Transactional
        public void addBonus(String customer) {
            findAndLock(customer).balance += 1;
        }
    }

    static class History {
        @Autowired
        JdbcTemplate jdbc;

        @Transactional
        public void recordBonus(String customer) {
            jdbc.update("INSERT INTO ledger (body) VALUES (?)", customer);
        }
    }

    static class Bonuses {
        @Autowired
        Accounts accounts;
        @Autowired
        Screening screening;
        @Autowired
        History history;
    }

    static class LocksAtTheFirstRead extends Bonuses {
        @RabbitListener(queues = "${bonuses.queue}")
        @Once(consumer = "bonuses", key = "#customer")
        @Transactional
        public void welcome(String customer) {
            Account account = accounts.findAndLock(customer); // A later lock would not reload it.
            screening.check(account);
            accounts.addBonus(customer);
            history.recordBonus(customer);
        }
    }

    static class OnlyAnnotated extends Bonuses {
        @RabbitListener(queues = "${bonuses.queue}")
        @Once(consumer = "bonuses", key = "#customer")
        @Transactional
        public void welcome(String customer) {
            Account account = accounts.find(customer);
            screening.check(account);
            accounts.addBonus(customer);
            history.recordBonus(customer);
        }
    }

    static class KeepsSeparateTransactions extends Bonuses {
        @RabbitListener(queues = "${bonuses.queue}")
        public void welcome(String customer) {
            Account account = accounts.find(customer);
            screening.check(account);
            accounts.addBonus(customer);
            history.recordBonus(customer);
        }
    }

    static class AccountsWithInbox extends Accounts {
        @Autowired
        Inbox inbox;

        @Override
        // In the service Accounts:
        @Transactional
        public void addBonus(String customer) {
            inbox.once("bonus-balances", customer, customer.getBytes(UTF_8), () -> {
                Account account = entities.find(Account.class, customer, LockModeType.PESSIMISTIC_WRITE);
                account.balance += 1;
            });
        }
    }

    static class HistoryWithInbox extends History {
        @Autowired
        Inbox inbox;

        @Override
        // In the service History:
        @Transactional
        public void recordBonus(String customer) {
            inbox.once("bonus-history", customer, customer.getBytes(UTF_8),
                    () -> jdbc.update("INSERT INTO ledger (body) VALUES (?)", customer));
        }
    }

    @BeforeEach
    void createAccounts() {
        database.execute("CREATE TABLE accounts (customer text PRIMARY KEY, balance int)");
        database.execute("INSERT INTO accounts VALUES ('first', 0), ('last', 0)");
    }

    @Test
    void separateTransactionsKeepAConcurrentDeposit() throws Exception {
        startBank(KeepsSeparateTransactions.class, AccountsWithInbox.class, HistoryWithInbox.class);
        assertThat(balanceAfterBonusAndDeposit()).isEqualTo(11);
    }

    @Test
    void lockAtTheFirstReadKeepsAConcurrentDeposit() throws Exception {
        startBank(LocksAtTheFirstRead.class, Accounts.class, History.class);
        assertThat(balanceAfterBonusAndDeposit()).isEqualTo(11);
    }

    /** This is the loss that the startup error describes. It also shows that the other tests have a race. */
    @Test
    void annotationAloneLosesAConcurrentDeposit() throws Exception {
        startBank(OnlyAnnotated.class, Accounts.class, History.class);
        assertThat(balanceAfterBonusAndDeposit()).isEqualTo(1);
    }

    private void startBank(Class<?> listener, Class<?> accounts, Class<?> history) {
        start(List.of(listener, accounts, history, Screening.class, Jpa.class), "bonuses.queue=" + name);
    }

    private int balanceAfterBonusAndDeposit() throws Exception {
        CompletableFuture<Integer> deposit = new CompletableFuture<>();
        script.action = customer -> {
            script.repair();
            deposit.completeAsync(
                    () -> database.update("UPDATE accounts SET balance = balance + 10 WHERE customer = 'first'"));
            eventually(() -> assertThat(deposit.isDone() || someoneWaitsForALock()).isTrue());
        };
        send("first", "first", "last");
        awaitLedger("first", "last");
        eventually(() -> assertThat(deposit).isCompletedWithValue(1));
        return database.queryForObject("SELECT balance FROM accounts WHERE customer = 'first'", Integer.class);
    }

    private boolean someoneWaitsForALock() {
        String waiters = "SELECT pid FROM pg_stat_activity WHERE datname = ? AND wait_event_type = 'Lock'";
        return !database.queryForList(waiters, name).isEmpty();
    }

    @Test
    void guideQuotesTheSharedTransaction() throws IOException {
        String source = Files.readString(Path.of("src/test/java/io/kvonce/spring/JpaServicesTest.java"));
        String guide = Files.readString(Path.of("../../../docs/sql/spring.md"));
        List<String> methods = Pattern.compile("(?ms)^<!-- test: remedies -->\n```java\n(.*?)^```$")
                .matcher(guide).results()
                .flatMap(block -> Pattern.compile("\n\n").splitAsStream(block.group(1)))
                .toList();
        assertThat(methods).hasSize(2).allSatisfy(method -> assertThat(source).containsIgnoringWhitespaces(method));
    }
}
