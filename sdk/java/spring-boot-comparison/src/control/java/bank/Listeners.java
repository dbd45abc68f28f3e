package bank;

import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.stereotype.Component;
import org.springframework.transaction.event.TransactionalEventListener;

@Component
class Listeners {
    private final Ledger ledger;
    private final KafkaTemplate<String, String> kafka;
    private final String topic;

    Listeners(Ledger ledger, KafkaTemplate<String, String> kafka, @Value("${bank.name}-declined") String topic) {
        this.ledger = ledger;
        this.kafka = kafka;
        this.topic = topic;
    }

    @KafkaListener(id = "cards", topics = "${bank.name}-cards", groupId = "${bank.name}")
    void card(Payment payment) {
        pay(payment);
    }

    @RabbitListener(id = "transfers", queues = "${bank.name}-transfers")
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

    @TransactionalEventListener
    void publish(Ledger.Declined event) {
        kafka.send(topic, event.id(), "declined");
    }
}
