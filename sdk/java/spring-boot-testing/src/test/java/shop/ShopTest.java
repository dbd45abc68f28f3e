package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.test.context.EmbeddedKafka;
import org.springframework.test.annotation.DirtiesContext;

@SpringBootTest
@DirtiesContext
@EmbeddedKafka(partitions = 1, topics = {"orders", "orders-dlt", "replies"})
class ShopTest {
    private final List<String> replies = new CopyOnWriteArrayList<>();
    @Autowired
    KafkaTemplate<String, String> kafka;
    @Autowired
    JdbcTemplate jdbc;

    @KafkaListener(topics = "replies", groupId = "test", properties = "auto.offset.reset=earliest")
    void collect(String reply) {
        replies.add(reply);
    }

    @Test
    void reservesEachOrderOnce() {
        kafka.send("orders", "order-1");
        kafka.send("orders", "order-1");
        kafka.send("orders", "order-2"); // Its reply shows that the duplicate has been handled.

        await().atMost(Duration.ofMinutes(2)).until(() -> replies.containsAll(List.of("order-1", "order-2")));
        assertThat(jdbc.queryForList("SELECT order_id FROM reservations", String.class))
                .containsExactlyInAnyOrder("order-1", "order-2");
    }
}
