package example;

import java.util.stream.Stream;
import org.apache.kafka.clients.admin.NewTopic;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.kafka.core.KafkaAdmin;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.messaging.handler.annotation.Header;

/** Sends a payment twice, and then one for an unknown account. See docs/sql/spring.md. */
@SpringBootApplication
public class Application {
    /** Runs until it is interrupted. */
    public static void main(String[] args) {
        SpringApplication.run(Application.class, args);
    }

    @Bean
    KafkaAdmin.NewTopics topics() {
        return new KafkaAdmin.NewTopics(Stream.of("payments", "bookings")
                .flatMap(name -> Stream.of(
                        TopicBuilder.name(name),
                        TopicBuilder.name(name + "-dlt").config("retention.ms", "-1"))) // Dead letters never expire.
                .map(TopicBuilder::build).toArray(NewTopic[]::new));
    }

    @Bean
    ApplicationRunner send(KafkaTemplate<String, String> kafka) {
        return args -> {
            String json = "{\"id\": \"%s\", \"account\": \"%s\", \"amount\": 250}";
            kafka.send("payments", "alice", json.formatted("p-1", "alice")).get();
            kafka.send("payments", "alice", json.formatted("p-1", "alice")).get();
            kafka.send("payments", "bob", json.formatted("p-2", "bob")).get();
        };
    }

    @KafkaListener(topics = "bookings", groupId = "console", properties = "auto.offset.reset=earliest")
    void print(@Header("Idempotency-Key") String key, Payment payment) {
        System.out.println("published " + key + " for " + payment.account());
    }
}
