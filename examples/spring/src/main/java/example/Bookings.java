package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.kvonce.Dialect;
import io.kvonce.Event;
import io.kvonce.KvonceException;
import io.kvonce.RelayOptions;
import io.kvonce.SqlOutbox;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import javax.sql.DataSource;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.jspecify.annotations.Nullable;
import org.springframework.context.SmartLifecycle;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import tools.jackson.databind.json.JsonMapper;

/** Publishes an event for each debit that commits, through an outbox. */
@Component
class Bookings implements SmartLifecycle {
    private final SqlOutbox outbox = SqlOutbox.of(Dialect.POSTGRES, "debits-to-kafka").withDestination("kafka");
    private final JsonMapper json = new JsonMapper();
    private final DataSource dataSource;
    private final KafkaTemplate<String, String> kafka;
    private volatile @Nullable Thread relay;

    Bookings(DataSource dataSource, KafkaTemplate<String, String> kafka) {
        this.dataSource = dataSource;
        this.kafka = kafka;
    }

    /** The caller must have locked the account's row, so that its events stay in order. */
    @Transactional(propagation = Propagation.MANDATORY)
    public void add(Payment payment) {
        Event event = Event.of(payment.id() + "/booked", "bookings", json.writeValueAsBytes(payment));
        outbox.add(DataSourceUtils.getConnection(dataSource), event.withOrderKey(payment.account()));
    }

    private void publish(Event event) throws Exception {
        var record = new ProducerRecord<>(event.topic(), event.orderKey(), new String(event.body(), UTF_8));
        event.allHeaders().forEach((name, value) -> record.headers().add(name, value.getBytes(UTF_8)));
        kafka.send(record).get();
        System.out.println("published " + event.key());
    }

    private void keepRelaying() {
        while (!Thread.currentThread().isInterrupted()) {
            try {
                outbox.relay(dataSource, RelayOptions.defaults(), this::publish);
            } catch (KvonceException e) { // A table or permission is missing, which the relay has logged.
                LockSupport.parkNanos(TimeUnit.SECONDS.toNanos(10));
            }
        }
    }

    @Override
    public void start() {
        Thread thread = new Thread(this::keepRelaying, "relay");
        thread.start();
        relay = thread;
    }

    @Override
    public void stop() {
        Thread thread = Objects.requireNonNull(relay);
        thread.interrupt();
        try {
            thread.join(30_000);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    @Override
    public boolean isRunning() {
        Thread thread = relay;
        return thread != null && thread.isAlive();
    }
}
