package io.kvonce.spring;

import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.List;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.transaction.annotation.Transactional;

/** In SQL mode, a listener must declare its transaction, in any place where Spring finds it. */
class DeclaredTransactionTest extends WithBroker<RabbitBroker> {
    DeclaredTransactionTest() throws Exception {
        super(new RabbitBroker());
    }

    static class Undeclared extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY)
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    @Test
    void failsAtStartupWithBothRemedies() {
        assertThatThrownBy(() -> start(Undeclared.class)).rootCause()
                .isInstanceOf(OnceConfigurationException.class)
                .hasMessageContainingAll("Undeclared.on", "it has no @Transactional", "can lose an update",
                        "Inbox.once in each service that writes, each with its own consumer name",
                        "drain the queue or copy the keys",
                        "one transaction and persistence context", "lock an entity at its first read", "@Version",
                        "flush before JDBC statements", "change no entity that must not be stored",
                        "commit only after the listener returns", "Java lock", "even if the listener catches it");
    }

    @Test
    void startsWithoutItIfDisabled() throws Exception {
        start(Undeclared.class, "kvonce.enabled=false");
        send("a");
        awaitLedger("a");
    }

    @Transactional
    static class OnTheClass extends Scripted {
        @RabbitListener(queues = "${test.name}")
        @Once(consumer = "${test.name}", key = KEY)
        public void on(String body) throws Exception {
            script.run(body);
        }
    }

    interface Handler {
        @Transactional
        void on(String body);
    }

    static class OnAnInterface implements Handler {
        @Override
        @RabbitListener(queues = "${test.name}", autoStartup = "false")
        @Once(consumer = "interface", key = KEY)
        public void on(String body) { }
    }

    static class FromJakarta {
        @RabbitListener(queues = "${test.name}", autoStartup = "false")
        @Once(consumer = "jakarta", key = KEY)
        @jakarta.transaction.Transactional
        public void on(String body) { }
    }

    @Test
    void acceptsTheAnnotationWhereSpringFindsIt() throws Exception {
        start(List.of(OnTheClass.class, OnAnInterface.class, FromJakarta.class));
        send("a", "a", "b");
        awaitLedger("a", "b");
    }
}
