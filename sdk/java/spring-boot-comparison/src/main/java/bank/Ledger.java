package bank;

import jakarta.persistence.EntityManager;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Transactional;

@Service
class Ledger {
    private final Accounts accounts;
    private final EntityManager entities;
    private final ApplicationEventPublisher events;

    record Booked(String id) { }

    record Declined(String id) { }

    static class InsufficientFunds extends RuntimeException { }

    Ledger(Accounts accounts, EntityManager entities, ApplicationEventPublisher events) {
        this.accounts = accounts;
        this.entities = entities;
        this.events = events;
    }

    /** Only the starter's variant needs noRollbackFor, because its listener has a transaction. */
    @Transactional(isolation = Isolation.SERIALIZABLE, noRollbackFor = InsufficientFunds.class)
    void book(Payment payment) {
        Account account = accounts.findById(payment.account()).orElseThrow();
        long balance = Math.addExact(account.balance, payment.amount());
        if (balance < 0) {
            throw new InsufficientFunds();
        }
        account.balance = balance;
        entities.persist(Entry.of(payment, "booked"));
        events.publishEvent(new Booked(payment.id()));
    }

    @Transactional
    void decline(Payment payment) {
        entities.persist(Entry.of(payment, "declined"));
        events.publishEvent(new Declined(payment.id()));
    }
}
