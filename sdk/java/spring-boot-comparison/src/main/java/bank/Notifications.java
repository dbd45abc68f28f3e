package bank;

import org.springframework.beans.factory.annotation.Value;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.stereotype.Component;
import org.springframework.transaction.event.TransactionalEventListener;

@Component
class Notifications {
    private final KafkaTemplate<String, String> kafka;
    private final String topic;

    Notifications(KafkaTemplate<String, String> kafka, @Value("${bank.name}-booked") String topic) {
        this.kafka = kafka;
        this.topic = topic;
    }

    @TransactionalEventListener
    void publish(Ledger.Booked event) {
        kafka.send(topic, event.id(), "booked");
    }
}
