package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import io.kvonce.Event;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** An application with an outbox, whose name is also that of its topic. */
abstract class OutboxServers extends Servers {
    static final String WRITER_ONLY = "kvonce.outbox.relay=false";

    void startOutbox(String broker, List<Class<?>> beans, String... properties) {
        start(beans, Stream.concat(Stream.of("kvonce.outbox.name=" + name, "kvonce.outbox.broker=" + broker),
                Stream.of(properties)).toArray(String[]::new));
    }

    Outbox outbox() {
        return app.getBean(Outbox.class);
    }

    Event event(String key) {
        return Event.of(key, name, key);
    }

    TransactionTemplate transactions() {
        return new TransactionTemplate(app.getBean("transactionManager", PlatformTransactionManager.class));
    }

    void transact(Runnable work) {
        transactions().executeWithoutResult(status -> work.run());
    }

    void commit(Event... events) {
        transact(() -> Stream.of(events).forEach(outbox()::add));
    }

    static List<String> column(JdbcTemplate database, String column) {
        return database.queryForList("SELECT " + column + " FROM kvonce_outbox_events ORDER BY id", String.class);
    }

    List<String> waiting() {
        return column(database, "event_key");
    }

    void awaitEmptyOutbox() {
        eventually(() -> assertThat(waiting()).isEmpty());
    }

    void awaitError(String text) {
        eventually(() -> assertThat(String.valueOf(column(database, "last_error"))).contains(text));
    }
}
