package io.kvonce.suite;

import io.kvonce.spring.Once;
import java.util.concurrent.Semaphore;
import java.util.function.Consumer;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.annotation.Transactional;

/** The listener of {@link ReplyBenchmark}, which inserts a row and replies as the current round specifies. */
class Replies implements TransactionExecutionListener {
    /** Holds the listener back until a whole round has been published. */
    static final Semaphore ALLOWED = new Semaphore(0);
    static final Semaphore COMMITTED = new Semaphore(0);
    static volatile Consumer<String> reply;

    private final JdbcTemplate jdbc;
    private final ThreadLocal<Boolean> reserved = ThreadLocal.withInitial(() -> false);

    Replies(JdbcTemplate jdbc) {
        this.jdbc = jdbc;
        jdbc.execute("CREATE TABLE reservations (order_id text)");
    }

    @KafkaListener(topics = "orders", groupId = "reservations")
    @Once(consumer = "reservations", key = "#orderId")
    @Transactional
    public void reserve(String orderId) {
        ALLOWED.acquireUninterruptibly();
        jdbc.update("INSERT INTO reservations (order_id) VALUES (?)", orderId);
        reply.accept(orderId);
        reserved.set(true);
    }

    @Override
    public void afterCommit(TransactionExecution transaction, Throwable failure) {
        if (reserved.get() && failure == null) {
            COMMITTED.release();
        }
        reserved.set(false);
    }
}
