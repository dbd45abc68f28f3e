package bank;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import java.util.UUID;

@Entity
class Entry {
    @Id
    UUID id = UUID.randomUUID();
    String payment;
    String account;
    long amount;
    String status;

    static Entry of(Payment payment, String status) {
        Entry entry = new Entry();
        entry.payment = payment.id();
        entry.account = payment.account();
        entry.amount = payment.amount();
        entry.status = status;
        return entry;
    }
}
