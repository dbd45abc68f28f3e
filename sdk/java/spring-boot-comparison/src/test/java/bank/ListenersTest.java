package bank;

import static org.assertj.core.api.Assertions.assertThat;
import static org.mockito.Mockito.verify;

import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.test.context.bean.override.mockito.MockitoBean;

/** The application's own tests, which both variants must pass without any server. */
@SpringBootTest(properties = {"kvonce.enabled=false",
    "bank.tenants.north=jdbc:h2:mem:north;DATABASE_TO_LOWER=TRUE",
    "bank.tenants.south=jdbc:h2:mem:south;DATABASE_TO_LOWER=TRUE",
    "spring.kafka.listener.auto-startup=false", "spring.rabbitmq.listener.simple.auto-startup=false",
    "management.tracing.export.enabled=false"})
class ListenersTest {
    @Autowired
    Listeners listeners;
    @Autowired
    JdbcTemplate jdbc;
    @MockitoBean
    KafkaTemplate<String, String> kafka;

    @Test
    void booksAndPublishes() {
        listeners.card(new Payment("credit", "a", 5));
        assertThat(jdbc.queryForObject("SELECT balance FROM bank.account WHERE name = 'a'", Long.class))
                .isEqualTo(1005);
        verify(kafka).send("bank-booked", "credit", "booked");
    }

    @Test
    void recordsADecline() {
        listeners.transfer(new Payment("debit", "b", -1001));
        assertThat(jdbc.queryForList("SELECT status FROM bank.entry WHERE account = 'b'", String.class))
                .containsExactly("declined");
    }
}
