package io.kvonce.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.kvonce.Message;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionTemplate;

/** Adds a topic for a listener's replies, and listeners of each kind that can send them. */
abstract class WithKafkaReplies extends WithBroker<KafkaBroker> {
    /** With this setting, only a flush finishes a send. */
    static final String LINGER = "spring.kafka.producer.properties.linger.ms=80000";

    final String replies = name + "-replies";

    WithKafkaReplies() throws Exception {
        super(new KafkaBroker());
        broker.create(replies);
    }

    static class InCluster extends Scripted {
        @KafkaListener(id = "${test.name}", topics = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY, store = Once.Store.CLUSTER)
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    record BeforeCommit(Runnable work) { }

    record AfterCommit(Runnable work) { }

    static class Hooks {
        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        public void before(BeforeCommit event) {
            event.work().run();
        }

        @TransactionalEventListener
        public void after(AfterCommit event) {
            event.work().run();
        }
    }

    @SuppressWarnings("unchecked")
    KafkaTemplate<Object, Object> template() {
        return app.getBean("kafkaTemplate", KafkaTemplate.class);
    }

    ProducerRecord<Object, Object> replyRecord(String body) {
        return new ProducerRecord<>(replies, 0, null, body);
    }

    CompletableFuture<?> reply(String body) {
        return template().send(replyRecord(body));
    }

    List<String> storedReplies() {
        return broker.read(replies).stream().map(reply -> new String(reply.body(), UTF_8)).toList();
    }

    void inTransaction(Runnable work) {
        app.getBean(TransactionTemplate.class).executeWithoutResult(status -> work.run());
    }

    void once(String key, Runnable work) {
        app.getBean(Inbox.class).once("service", Message.of(key), work::run);
    }
}
