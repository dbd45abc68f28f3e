package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import jakarta.persistence.CascadeType;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.JoinColumn;
import jakarta.persistence.OneToMany;
import jakarta.persistence.PersistenceContext;
import jakarta.persistence.Transient;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.context.annotation.Bean;
import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.data.jpa.repository.support.JpaRepositoryFactoryBean;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionTemplate;

/** A listener changes an entity that the starter has detached. The cases share tests, because JPA starts slowly. */
class DetachedEntitiesTest extends WithBroker<RabbitBroker> {
    private static final String WARNING = "cannot tell whether every change is stored";

    private Purses purses;
    private Teller teller;
    private int sent;

    DetachedEntitiesTest() throws Exception {
        super(new RabbitBroker());
    }

    @Entity(name = "purse")
    static class Purse {
        @Id
        int id;
        String owner;
        int amount;
        @OneToMany(cascade = CascadeType.ALL, fetch = FetchType.EAGER)
        @JoinColumn(name = "purse")
        List<Card> cards;
        @Transient
        boolean seen;

        Purse add(int credit) {
            amount += credit;
            return this;
        }
    }

    @Entity(name = "card")
    static class Card {
        @Id
        int id;
        int amount = 1;
    }

    interface Purses extends JpaRepository<Purse, Integer> {
        Purse findByOwner(String owner);
    }

    static class Jpa {
        @Bean
        LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource source) {
            var factory = new LocalContainerEntityManagerFactoryBean();
            factory.setDataSource(source);
            factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
            factory.setJpaPropertyMap(Map.of("hibernate.hbm2ddl.auto", "create-only"));
            factory.setManagedTypes(PersistenceManagedTypes.of(Purse.class.getName(), Card.class.getName()));
            return factory;
        }

        @Bean
        JpaTransactionManager transactionManager(EntityManagerFactory factory) {
            return new JpaTransactionManager(factory);
        }

        @Bean
        JpaRepositoryFactoryBean<Purses, Purse, Integer> purses() {
            return new JpaRepositoryFactoryBean<>(Purses.class);
        }
    }

    static class Teller {
        @PersistenceContext
        EntityManager entities;

        @Transactional
        public void credit(int amount) {
            entities.find(Purse.class, 1).add(amount);
        }

        @Transactional
        public void audit(Object subject) { }

        @Transactional
        public void saveAndCredit(Purse purse, int amount) {
            entities.merge(purse).add(amount);
        }

        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public void saveSeparately(Purse purse) {
            entities.merge(purse);
        }

        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        public void merge(Purse purse) {
            entities.merge(purse);
        }
    }

    private void startWithPurse(String... properties) {
        start(List.of(ServiceLayerTest.Bare.class, Jpa.class, Teller.class), properties);
        purses = app.getBean(Purses.class);
        teller = app.getBean(Teller.class);
        database.execute("INSERT INTO purse (id, owner, amount) VALUES (1, 'ada', 0)");
        database.execute("INSERT INTO card (id, purse, amount) VALUES (1, 1, 0)");
    }

    private void sendTwice(Consumer<Purse> change) throws Exception {
        script.action = body -> {
            teller.credit(0);
            Purse held = purses.findByOwner("ada");
            teller.audit(body);
            change.accept(held);
        };
        String key = "m" + ++sent;
        send(key, key);
    }

    private int total() {
        return database.queryForObject("SELECT amount + (SELECT sum(amount) FROM card) FROM purse", Integer.class);
    }

    private void assertAdds(int amount, Consumer<Purse> change) throws Exception {
        int before = total();
        sendTwice(change);
        awaitCount("duplicate", sent);
        assertThat(total()).isEqualTo(before + amount);
        assertThat(script.calls).hasSize(sent);
    }

    @Test
    void appliesSavedChangesOnceAndWarnsOfAnOverwrite(CapturedOutput log) throws Exception {
        startWithPurse();
        assertAdds(0, held -> held.seen = true);
        assertThat(log.getAll()).doesNotContain(WARNING);

        // The stale entity overwrites the credit, as it does without the starter.
        assertAdds(1, held -> {
            teller.credit(10);
            teller.merge(held.add(1));
        });
        assertThat(log.getAll()).contains(WARNING);

        assertAdds(1, held -> purses.save(held.add(1)));
        assertAdds(1, held -> purses.saveAll(List.of(held.add(1))));
        assertAdds(1, held -> teller.merge(held.add(1)));
        assertAdds(1, held -> teller.saveAndCredit(held.add(1), 0));
        assertAdds(1, held -> app.getBean(TransactionTemplate.class).execute(status -> purses.save(held.add(1))));
        assertAdds(1, held -> {
            held.cards.get(0).amount++;
            purses.save(held);
        });
        assertAdds(11, held -> {
            teller.credit(0);
            teller.merge(held.add(1));
            teller.credit(10);
        });
    }

    @Test
    void warnsOnceInDoubtAndStopsForALostChange(CapturedOutput log) throws Exception {
        startWithPurse("spring.datasource.hikari.transaction-isolation=TRANSACTION_REPEATABLE_READ");
        assertAdds(1, held -> app.publishEvent(held.add(1)));
        assertAdds(11, held -> teller.saveAndCredit(held.add(1), 10));
        assertAdds(0, held -> teller.saveAndCredit(held.add(1), -1));
        assertAdds(1, held -> teller.saveSeparately(held.add(1)));
        assertAdds(1, held -> script.jdbc.update("UPDATE purse SET amount = ?", held.add(1).amount));
        assertAdds(11, held -> {
            script.jdbc.update("UPDATE purse SET amount = ?", held.add(1).amount);
            teller.credit(10);
        });
        assertAdds(1, held -> {
            held.cards.add(new Card());
            purses.save(held);
        });
        assertThat(log.getAll()).containsOnlyOnce(WARNING);

        sendTwice(held -> teller.audit(held.add(1)));
        awaitLog("it changes a JPA entity that was detached between two services; add @Transactional");
        awaitHealth("DOWN");
        assertThat(database.queryForList("SELECT body FROM ledger")).hasSize(sent - 1);
    }
}
