package bank;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.kvonce.Event;
import io.kvonce.spring.Once;
import io.kvonce.spring.Outbox;
import java.util.NoSuchElementException;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;

@Component
class Listeners {
    private final Ledger ledger;
    private final Outbox outbox;
    private final String topic;

    Listeners(Ledger ledger, Outbox outbox, @Value("${bank.name}-declined") String topic) {
        this.ledger = ledger;
        this.outbox = outbox;
        this.topic = topic;
    }

    @KafkaListener(id = "cards", topics = "${bank.name}-cards", groupId = "${bank.name}")
    @Once(consumer = "cards", key = "#payment.id", giveUpOn = NoSuchElementException.class)
    @Transactional(isolation = Isolation.SERIALIZABLE)
    void card(Payment payment) {
        pay(payment);
    }

    @RabbitListener(id = "transfers", queues = "${bank.name}-transfers")
    @Once(consumer = "transfers", key = "#payment.id", giveUpOn = NoSuchElementException.class)
    @Transactional(isolation = Isolation.SERIALIZABLE)
    void transfer(Payment payment) {
        pay(payment);
    }

    private void pay(Payment payment) {
        try {
            ledger.book(payment);
        } catch (Ledger.InsufficientFunds e) {
            ledger.decline(payment);
        }
    }

    @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
    void publish(Ledger.Declined event) {
        outbox.add(Event.of(event.id(), topic, "declined".getBytes(UTF_8)));
    }
}
