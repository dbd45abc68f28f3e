package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Also has the cases that do not depend on the broker. */
class RabbitFollowUpTest extends FollowUpContract<RabbitBroker> {
    RabbitFollowUpTest() throws Exception {
        super(new RabbitBroker(), Listener.class);
    }

    static class Listener extends Scripted {
        @RabbitListener(queues = "${test.source:${test.name}}")
        @Once(consumer = "${test.name}", key = KEY)
        @Transactional
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    record BeforeCommit(Runnable work) {
    }

    record AfterCompletion(Runnable work) {
    }

    record AfterRollback() {
    }

    static class OtherPhases {
        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        public void on(BeforeCommit event) {
            event.work().run();
        }

        @TransactionalEventListener(phase = TransactionPhase.AFTER_COMPLETION)
        public void on(AfterCompletion event) {
            event.work().run();
        }

        @TransactionalEventListener(phase = TransactionPhase.AFTER_ROLLBACK)
        public void on(AfterRollback event) { }
    }

    private static void afterCompletion(Runnable work) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCompletion(int status) {
                work.run();
            }
        });
    }

    private RabbitTemplate transactionalTemplate() {
        RabbitTemplate template = new RabbitTemplate(app.getBean(ConnectionFactory.class));
        template.setChannelTransacted(true);
        return template;
    }

    /** Runs a PL/pgSQL statement whenever the result of a finished key changes. */
    private void onChangeOfResult(String statement) {
        database.execute("CREATE TABLE changes (n serial, message_key bytea)");
        database.execute("CREATE FUNCTION changed() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN " + statement
                + "; RETURN NEW; END $$");
        database.execute("CREATE TRIGGER changed BEFORE UPDATE OF result ON kvonce_inbox_messages FOR EACH ROW "
                + "WHEN (OLD.state = 'done') EXECUTE FUNCTION changed()");
    }

    @Test
    void marksOnlyTransactionsWithWorkAfterTheCommit() throws Exception {
        start(List.of(listener, Events.class, OtherPhases.class));
        onChangeOfResult("INSERT INTO changes (message_key) VALUES (NEW.message_key)");
        Runnable nothing = () -> { };
        Map<String, Runnable> hooks = Map.of(
                "none", nothing,
                "before", () -> app.publishEvent(new BeforeCommit(nothing)),
                "rollback", () -> app.publishEvent(new AfterRollback()),
                "commit", () -> app.publishEvent(new AfterCommit(nothing)),
                "completion", () -> app.publishEvent(new AfterCompletion(nothing)),
                "late", () -> app.publishEvent(new BeforeCommit(() -> app.publishEvent(new AfterCommit(nothing)))),
                "callback", () -> afterCompletion(nothing),
                "template", () -> transactionalTemplate().convertAndSend(target, "reply"));
        script.action = body -> hooks.get(body).run();
        send("none", "before", "rollback", "commit", "completion", "late", "callback", "template");
        awaitCount("applied", hooks.size());
        assertThat(database.queryForList("SELECT convert_from(message_key, 'UTF8') FROM changes "
                + "GROUP BY message_key HAVING COUNT(*) = 2", String.class))
                .containsExactlyInAnyOrder("commit", "completion", "late", "callback", "template");
        assertThat(database.queryForList("SELECT n FROM changes")).hasSize(10);
        assertThat(results()).containsOnly("null");
    }

    @Test
    void keepsALetterForEachExceptionThatSpringOnlyLogs() throws Exception {
        start(List.of(listener, OtherPhases.class));
        Runnable failing = () -> {
            throw new IllegalStateException("the mail server is down");
        };
        Map<String, Runnable> hooks = Map.of(
                "completion", () -> app.publishEvent(new AfterCompletion(failing)),
                "callback", () -> afterCompletion(failing),
                "template", () -> transactionalTemplate().convertAndSend("absent-exchange", "", "reply"));
        script.action = body -> hooks.get(body).run();
        send("completion", "callback", "template");
        awaitLedger("completion", "callback", "template");
        awaitLetters("FOLLOW_UP_FAILED", "FOLLOW_UP_FAILED", "FOLLOW_UP_FAILED");
        awaitErasure();
    }

    @Test
    void finishesAMessageWhoseMarkCannotBeErased() throws Exception {
        start(List.of(listener, Events.class));
        onChangeOfResult("IF NEW.result = 'null' THEN RAISE 'the disk is full'; END IF");
        followUpWith(() -> { });
        send("a", "a");
        awaitCount("duplicate", 1);
        awaitLog("Cannot erase the follow-up mark of message \"a\" of consumer " + name);
        assertThat(count("applied")).isOne();
        assertThat(count("dead_lettered")).isZero();
    }
}
