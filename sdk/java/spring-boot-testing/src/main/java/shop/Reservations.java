package shop;

import io.kvonce.Event;
import io.kvonce.spring.Once;
import io.kvonce.spring.Outbox;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Transactional;

/** Reserves each order once, and replies through the outbox. */
@Component
public class Reservations {
    private final JdbcTemplate jdbc;
    private final Outbox outbox;

    Reservations(JdbcTemplate jdbc, Outbox outbox) {
        this.jdbc = jdbc;
        this.outbox = outbox;
    }

    /** The table has no unique key, so only the inbox prevents a second row. */
    @KafkaListener(topics = "orders", groupId = "reservations")
    @Once(consumer = "reservations", key = "#orderId")
    @Transactional
    public void reserve(String orderId) {
        jdbc.update("INSERT INTO reservations (order_id) VALUES (?)", orderId);
        outbox.add(Event.of(orderId + "/reserved", "replies", orderId));
    }
}
