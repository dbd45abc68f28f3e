package bank;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.context.properties.ConfigurationPropertiesScan;

/** Books payments from Kafka and RabbitMQ. Nothing in src/main depends on the starter. */
@SpringBootApplication
@ConfigurationPropertiesScan
public class Bank {
    /** Runs the application. */
    public static void main(String[] args) {
        SpringApplication.run(Bank.class, args);
    }
}
