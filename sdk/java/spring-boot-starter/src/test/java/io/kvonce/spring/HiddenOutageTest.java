package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.kvonce.GiveUp;
import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceContext;
import java.util.NoSuchElementException;
import java.util.Optional;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.transaction.annotation.Transactional;

/** Listeners that give up after an error of the database that their exception does not show. */
class HiddenOutageTest extends WithBroker<RabbitBroker> {
    HiddenOutageTest() throws Exception {
        super(new RabbitBroker());
    }

    static class Finding extends Scripted {
        @PersistenceContext
        EntityManager entities;

        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY, giveUpOn = NoSuchElementException.class)
        @Transactional
        public void on(String body) throws Exception {
            script.run("after " + body);
            Optional.ofNullable(entities.find(SqlModeTest.Row.class, body)).orElseThrow();
        }
    }

    @Test
    void retriesIfHibernateFindsNothingAfterALostConnection() throws Exception {
        database.update("INSERT INTO ledger (body) VALUES ('present')");
        script.action = body -> {
            script.repair();
            Integer session = script.jdbc.queryForObject("SELECT pg_backend_pid()", Integer.class);
            database.queryForList("SELECT pg_terminate_backend(?, 30000)", session);
        };
        send("present", "absent");
        start(Finding.class, "spring.autoconfigure.exclude=");
        awaitLedger("present", "after present");
        assertThat(awaitLetters("HANDLER_FAILED").get(0).body()).asString().isEqualTo("absent");
        assertThat(script.calls).containsExactly("after present", "after present", "after absent");
        assertThat(count("failed")).isZero();
    }

    @Test
    void acceptsTheSecondVerdictAfterACaughtViolation(CapturedOutput log) throws Exception {
        script.action = body -> {
            Throwable violation = catchThrowable(() -> script.jdbc.update("UPDATE ledger SET body = 'forbidden'"));
            throw new GiveUp("not allowed", body.equals("shown") ? violation : null);
        };
        send("hidden", "shown");
        start(RabbitTest.Plain.class);
        awaitLetters("HANDLER_FAILED", "HANDLER_FAILED");
        assertThat(script.calls).containsExactly("hidden", "hidden", "shown");
        assertThat(log.getAll()).doesNotContain("the container's advice");
    }
}
