package example;

import io.kvonce.Event;
import io.kvonce.GiveUp;
import io.kvonce.spring.Once;
import io.kvonce.spring.Outbox;
import java.util.Map;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Transactional;
import tools.jackson.databind.json.JsonMapper;

/** Applies each payment to the database once, and publishes an event for it. */
@Component
class Debits {
    private final JdbcTemplate jdbc;
    private final Outbox outbox;
    private final JsonMapper json;

    Debits(JdbcTemplate jdbc, Outbox outbox, JsonMapper json) {
        this.jdbc = jdbc;
        this.outbox = outbox;
        this.json = json;
    }

    @KafkaListener(topics = "payments", groupId = "debits")
    @Once(consumer = "debits", key = "#payment.id")
    @Transactional
    public void debit(Payment payment) {
        String sql = "UPDATE accounts SET balance = balance - ? WHERE name = ?";
        if (jdbc.update(sql, payment.amount(), payment.account()) == 0) {
            throw new GiveUp("no such account");
        }
        Event booked = Event.of(payment.id() + "/booked", "bookings", json.writeValueAsBytes(payment))
                .withHeaders(Map.of("Content-Type", "application/json", "__TypeId__", Payment.class.getName()));
        outbox.add(booked.withOrderKey(payment.account()));
    }
}
