package io.kvonce.suite;

import io.kvonce.spring.Once;
import java.io.IOException;
import java.io.OutputStream;
import java.util.Map;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.transaction.annotation.Transactional;

/** The relay and worker of the failover test in tests/sql/transfers. */
@EnableAutoConfiguration
@Import({Failover.KafkaCredits.class, Failover.RabbitCredits.class})
public final class Failover {
    private Failover() {
    }

    /** Runs until the standard input closes. */
    public static void main(String[] args) throws IOException {
        SpringApplication application = new SpringApplication(Failover.class);
        application.setDefaultProperties(Map.of("spring.config.name", "failover"));
        application.run(args);
        System.in.transferTo(OutputStream.nullOutputStream());
        Runtime.getRuntime().halt(1);
    }

    @Profile("kafka")
    static class KafkaCredits {
        private final JdbcTemplate jdbc;

        KafkaCredits(JdbcTemplate jdbc) {
            this.jdbc = jdbc;
        }

        @KafkaListener(topics = "${FAILOVER_QUEUE}", groupId = "${FAILOVER_QUEUE}")
        @Once(consumer = "credit", key = "#headers['Idempotency-Key']", deadLetters = "${FAILOVER_QUEUE}-dead")
        @Transactional
        public void credit(String transfer) {
            jdbc.update("CALL credit(?::json)", transfer);
        }
    }

    @Profile("rabbitmq")
    static class RabbitCredits {
        private final JdbcTemplate jdbc;

        RabbitCredits(JdbcTemplate jdbc) {
            this.jdbc = jdbc;
        }

        @RabbitListener(queues = "${FAILOVER_QUEUE}")
        @Once(consumer = "credit", key = "#headers['Idempotency-Key']", deadLetters = "${FAILOVER_QUEUE}-dead")
        @Transactional
        public void credit(String transfer) {
            jdbc.update("CALL credit(?::json)", transfer);
        }
    }
}
